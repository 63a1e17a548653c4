# Packs what packaging/build has staged; see there for the macros.
Name: mortar
Version: %{mortar_version}
Release: 1
Summary: Distributed, replicated file system that speaks GlusterFS
License: LGPL-3.0-or-later
Group: System Environment/Base
URL: https://mortar.invalid
Packager: The Mortar maintainers <maintainers@mortar.invalid>

%global debug_package %{nil}
%global __strip /bin/true
%global __brp_compress /bin/true
%global unitdir /usr/lib/systemd/system

%description
Mortar holds bricks together: directories on several servers become one
replicated, self-healing file system. It speaks GlusterFS's protocols, takes
over GlusterFS's bricks in place and answers its commands.

%package client
Summary: Distributed, replicated file system - client and command line
Provides: glusterfs = 10.3, glusterfs-fuse = 10.3, glusterfs-cli = 10.3
# The package glusterfs stays: libgfapi loads its transport and translators.
Obsoletes: glusterfs-fuse < 99, glusterfs-cli < 99
Requires: util-linux, logrotate

%description client
Mounts Mortar's and GlusterFS's volumes (mount -t glusterfs, mount -t mortar)
and has the commands mortar and gluster.

%package server
BuildArch: noarch
Summary: Distributed, replicated file system - server
Requires: mortar-client = %{version}-%{release}
Provides: glusterfs-server = 10.3
Obsoletes: glusterfs-server < 99

%description server
Runs a node that stores data: the daemon mortard, also under the name glusterd,
and its bricks.

%install
rm -rf %{buildroot}
mkdir -p %{buildroot}
for part in client server; do
  cp -a %{stage}/$part/. %{buildroot}
done
cd %{buildroot}
# Paths of distributions where /sbin and /lib are links.
mkdir -p .%{unitdir} usr/share/zsh/site-functions etc/sysconfig
mv lib/systemd/system/* .%{unitdir}
for link in sbin/*; do ln -s ../bin/mortar usr/$link; done
mv usr/share/zsh/vendor-completions/* usr/share/zsh/site-functions
mv etc/default/mortar etc/sysconfig/mortar
sed -i 's|/etc/default/mortar|/etc/sysconfig/mortar|' .%{unitdir}/*.service
# Here GlusterFS's logrotate rule is removed with its package, so Mortar's rule is always installed.
cat etc/logrotate.d/a-mortar usr/share/mortar/logrotate/glusterfs >etc/logrotate.d/mortar-client
rm -r etc/logrotate.d/a-mortar usr/share/mortar/logrotate
# The package glusterfs owns pages of these names.
rm usr/share/man/man8/gluster[fd]* usr/share/man/man8/mount.glusterfs.*
rm -r lib sbin etc/default usr/share/zsh/vendor-completions

%files client
/usr/bin/mortar
/usr/sbin/gluster
/usr/sbin/glusterfs
/usr/sbin/mount.*
/usr/sbin/umount.*
%{unitdir}/mortar-mounts.service
%config(noreplace) /etc/logrotate.d/mortar-client
%dir /var/log/mortar
%dir /var/log/mortar/bricks
%dir /var/log/glusterfs
/usr/share/bash-completion/completions/*
/usr/share/zsh/site-functions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/man/man1/*
/usr/share/man/man8/gluster.8.gz
/usr/share/man/man8/mount.*
/usr/share/man/man8/umount.*
%doc /usr/share/doc/mortar-client

%files server
/usr/bin/glusterfind
/usr/sbin/mortard
/usr/sbin/glusterd
/usr/sbin/glusterfsd
%{unitdir}/mortard.service
%{unitdir}/mortar-bricks.service
%{unitdir}/mortar-upgrade.service
%{unitdir}/glusterd.service
%config(noreplace) /etc/sysconfig/mortar
/usr/share/mortar
/usr/share/man/man8/mortard.8.gz
%doc /usr/share/doc/mortar-server

%post client
systemctl daemon-reload >/dev/null 2>&1 || :
if [ $1 -eq 1 ]; then systemctl enable --quiet mortar-mounts.service >/dev/null 2>&1 || :; fi

%preun client
if [ $1 -eq 0 ]; then systemctl disable --quiet mortar-mounts.service >/dev/null 2>&1 || :; fi

%post server
systemctl daemon-reload >/dev/null 2>&1 || :
# A new node is started by its admin, as is usual here; an upgraded daemon finds its bricks again.
if [ $1 -gt 1 ]; then systemctl try-restart mortard.service >/dev/null 2>&1 || :; fi

# Only a trigger can tell another version from the same one installed again.
%triggerpostun server -- mortar-server < %{version}, mortar-server > %{version}
install -Dm644 /dev/null /var/lib/mortar/upgrading
if systemctl is-active --quiet mortard.service; then systemctl restart --no-block mortar-upgrade.service >/dev/null 2>&1 || :; fi

%preun server
if [ $1 -eq 0 ]; then
  systemctl disable --quiet --now glusterd.service mortard.service >/dev/null 2>&1 || :
  systemctl stop mortar-bricks.service >/dev/null 2>&1 || :
fi

%postun server
systemctl daemon-reload >/dev/null 2>&1 || :

%changelog
* Tue Dec 22 2026 The Mortar maintainers <maintainers@mortar.invalid> - %{mortar_version}-1
- Built from the source tree; its commits say what changed.
