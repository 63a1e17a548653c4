# Three servers on one machine, and a client that mounts their volume imap0 for other containers. docs/containers.md has the
# commands, and the reason for each setting. MORTAR_VERSION names the image.
name: mortar

x-common: &common
  image: mortar:${MORTAR_VERSION:?set it to the version of the image that you have loaded}
  restart: unless-stopped
  read_only: true
  tmpfs: [/run, /tmp]
  extra_hosts: ["gfs1:172.28.24.11", "gfs2:172.28.24.12", "gfs3:172.28.24.13"]

x-server: &server
  <<: *common
  cap_add: [SYS_ADMIN, DAC_READ_SEARCH, SYS_NICE]

services:
  gfs1:
    <<: *server
    hostname: gfs1
    networks: {pool: {ipv4_address: 172.28.24.11}}
    volumes: ["gfs1-state:/var/lib/mortar", "gfs1-logs:/var/log/mortar", "gfs1-brick:/srv/gfs"]
  gfs2:
    <<: *server
    hostname: gfs2
    networks: {pool: {ipv4_address: 172.28.24.12}}
    volumes: ["gfs2-state:/var/lib/mortar", "gfs2-logs:/var/log/mortar", "gfs2-brick:/srv/gfs"]
  gfs3:
    <<: *server
    hostname: gfs3
    networks: {pool: {ipv4_address: 172.28.24.13}}
    volumes: ["gfs3-state:/var/lib/mortar", "gfs3-logs:/var/log/mortar", "gfs3-brick:/srv/gfs"]

  # It starts only when it is named, because the volume has to be created first.
  imap0:
    <<: *common
    profiles: [client]
    # So it is stopped before the servers, and can write out what it holds.
    depends_on: [gfs1, gfs2, gfs3]
    command: [mount, "gfs1,gfs2,gfs3:/imap0", /mnt/imap0, -o, "nosuid,nodev,_netdev", --foreground]
    cap_add: [SYS_ADMIN, SYS_RESOURCE]
    devices: [/dev/fuse]
    security_opt: ["apparmor=unconfined"]
    networks: {pool: {ipv4_address: 172.28.24.21}}
    volumes: ["imap0-key:/var/lib/mortar", "/mnt/mortar:/mnt:rshared"]

networks:
  pool:
    ipam:
      config: [{subnet: 172.28.24.0/24, ip_range: 172.28.24.128/25}]

volumes:
  gfs1-state:
  gfs1-logs:
  gfs1-brick:
  gfs2-state:
  gfs2-logs:
  gfs2-brick:
  gfs3-state:
  gfs3-logs:
  gfs3-brick:
  imap0-key:
