#!/usr/bin/env bash
# clients.sh prepare | write_NAME | check_NAME: a program that uses libgfapi writes NAME in volume imap0, or reads it back.
# `prepare` needs the volume's mount. Samba and NFS-Ganesha go on writing when the file `dead` appears there;
# qemu-img and fio are slowed down to about 8 s. libgfapi 10 takes 10 s to close a volume, so each opens it only once.
set -euo pipefail
server=gfs2 here=$PWD
image=gluster://$server/imap0/qemu
nfs() { echo "nfs://127.0.0.1/imap0/ganesha/$1?version=4"; }
until_dead() { until [ -e dead ]; do "$@"; sleep 0.1; done; }
listens() { until ss -Hltn "sport = :$1" | grep -q .; do sleep 0.1; done; }

prepare() {
  head -c 8M /dev/urandom >data
  qemu-img create -q -f qcow2 /var/spool/imap/qemu 8M
  # QEMU's driver for libgfapi takes a short read at the end of the file for an error.
  truncate -s %64K /var/spool/imap/qemu
  mkdir /var/spool/imap/ganesha
}

write_qemu() { qemu-img convert -n -r 1M -f raw -O qcow2 data "$image"; }
check_qemu() { qemu-img compare -f raw -F qcow2 data "$image"; }

fio_job() {
  fio --name=job --ioengine=gfapi --volume=imap0 --brick=$server --filename=fio --size=4m --bs=16k --rw=randwrite \
    --verify=crc32c --verify_fatal=1 --verify_state_save=0 "$@"
}
write_fio() { fio_job --rate=,512k --fsync=16; }
check_fio() { fio_job --verify_only; }

smb() { smbclient -s samba/smb.conf -N //127.0.0.1/imap0 -c "$1"; }
write_samba() {
  mkdir -p samba
  {
    echo "[global]"
    for folder in "private dir" "lock directory" "state directory" "cache directory" "pid directory" "ncalrpc dir"; do
      echo "$folder = $here/samba"
    done
    printf '%s\n' "interfaces = 127.0.0.1" "bind interfaces only = yes" "map to guest = bad user" "guest account = root" \
      "[imap0]" "path = /" "guest ok = yes" "read only = no" "kernel share modes = no" "vfs objects = glusterfs" \
      "glusterfs:volume = imap0" "glusterfs:volfile_server = $server" "glusterfs:logfile = /var/log/glusterfs/samba.log"
  } >samba/smb.conf
  mkdir -p /var/log/samba /run/samba
  smbd -D -s "$here/samba/smb.conf" </dev/null
  listens 445
  # smbclient sends what it has read in pieces of 8 MiB, the most that the server takes at once.
  { cat data data; until_dead true; cat data; } | smb "put - samba"
}
check_samba() { smb "get samba got-samba" && cat data data data | cmp - got-samba; }

write_ganesha() {
  mkdir -p recovery
  cat >ganesha.conf <<END
NFS_CORE_PARAM { Protocols = 4; Bind_addr = 127.0.0.1; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; }
NFSv4 { Graceless = true; RecoveryRoot = "$here/recovery"; Only_Numeric_Owners = true; }
EXPORT {
  Export_Id = 1; Path = "/"; Pseudo = "/imap0"; Access_Type = RW; Squash = No_Root_Squash; SecType = sys; Protocols = 4;
  FSAL { Name = GLUSTER; Hostname = "$server"; Volume = "imap0"; }
}
END
  ganesha.nfsd -f "$here/ganesha.conf" -L /var/log/glusterfs/ganesha.log -p "$here/ganesha.pid" </dev/null
  listens 2049
  mkdir pieces
  until_dead copy_piece
  for _ in $(seq 20); do copy_piece; done
}
# Over NFS 4, nfs-cp of libnfs 4 cannot write 4 KiB or more, also not to GlusterFS.
count=0
copy_piece() {
  count=$((count + 1))
  head -c 3000 /dev/urandom >pieces/$count
  nfs-cp pieces/$count "$(nfs $count)"
}
check_ganesha() { for piece in pieces/*; do nfs-cat "$(nfs "${piece#*/}")" | cmp - "$piece"; done; }

"$1"
