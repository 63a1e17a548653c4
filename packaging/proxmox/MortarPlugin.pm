package PVE::Storage::Custom::MortarPlugin;

# The storage type "glusterfs" for Proxmox VE 9, served by a mount of Mortar.
#
# The type and its settings are those that Proxmox VE 8 had, so an entry of storage.cfg works as it is, and so do the
# disks that guests name. Images are files below the mount point. Proxmox VE's base class makes, lists, clones and
# snapshots them.

use strict;
use warnings;

use Errno qw(ENOTCONN);
use Filesys::Df ();
use IO::Socket::IP;
use List::Util qw(any max min);

use PVE::ProcFSTools;
use PVE::Storage::DirPlugin;
use PVE::Storage::Plugin;
use PVE::Tools;

use base qw(PVE::Storage::Plugin);

# The versions of Proxmox VE's storage interface that this plugin was written for.
use constant { API_OLDEST => 12, API_NEWEST => 15 };
use constant DAEMON_PORT => 24007;
# Seconds. The daemon that collects the status of all storages asks every ten.
use constant { ANSWER_WITHIN => 2, MOUNTED_WITHIN => 60 };

# Guests on a shared storage migrate without a copy of their disks.
push @PVE::Storage::Plugin::SHARED_STORAGE, type();

# Proxmox VE warns of a plugin whose version is not its own, and refuses one that is newer. So Proxmox VE 8, which has
# the type itself, does not load this file.
sub api {
    my $version_of_host = PVE::Storage->can('APIVER');
    return max(API_OLDEST, min(API_NEWEST, $version_of_host ? $version_of_host->() : API_NEWEST));
}

sub type { return 'glusterfs' }

sub plugindata {
    my %contents = map { $_ => 1 } qw(images rootdir iso vztmpl backup snippets import);
    return {
        content => [\%contents, { images => 1 }],
        format => [{ map { $_ => 1 } qw(raw qcow2 vmdk) }, 'raw'],
        'sensitive-properties' => {},
    };
}

sub properties {
    return {
        volume => { type => 'string', pattern => '[A-Za-z0-9_][A-Za-z0-9_-]*', description => 'The volume to mount.' },
        server2 => {
            type => 'string',
            format => 'pve-storage-server',
            description => 'The server that is asked for the volume when the first one does not answer.',
        },
        transport => {
            type => 'string',
            enum => [qw(tcp rdma unix)],
            description => 'Accepted for entries of Proxmox VE 8. The mount always uses TCP.',
        },
    };
}

sub options {
    my @optional = qw(
        server server2 transport options nodes disable content content-dirs format preallocation bwlimit
        prune-backups max-protected-backups mkdir create-base-path create-subdirs
    );
    return {
        (map { $_ => { fixed => 1 } } qw(path volume)),
        (map { $_ => { optional => 1 } } @optional),
        # The snapshots that exist would be lost by a change.
        'snapshot-as-volume-chain' => { optional => 1, fixed => 1 },
    };
}

sub check_config {
    my ($class, $id, $config, $is_new, @rest) = @_;
    $config->{path} ||= "/mnt/pve/$id" if $is_new;
    return $class->SUPER::check_config($id, $config, $is_new, @rest);
}

# A mount goes on without the servers that it was made with, so it counts as a connection.
sub check_connection {
    my ($class, $id, $storage, $cache) = @_;
    my $answers = sub { IO::Socket::IP->new(PeerHost => $_[0], PeerPort => DAEMON_PORT, Timeout => ANSWER_WITHIN) };
    return is_mounted($storage, $cache) || (any { $answers->($_) } servers($storage)) ? 1 : 0;
}

sub activate_storage {
    my ($class, $id, $storage, $cache) = @_;
    if (!is_mounted($storage, $cache) || is_dead($storage->{path})) {
        # Tasks and pvestatd take turns, or one would cover or remove the mount that another has just made.
        my $mount = sub { $class->ensure_mounted($id, $storage, $cache) };
        PVE::Tools::lock_file("/run/mortar-storage-$id.lock", MOUNTED_WITHIN, $mount);
        die $@ if $@;
    }
    return $class->SUPER::activate_storage($id, $storage, $cache);
}

sub ensure_mounted {
    my ($class, $id, $storage, $cache) = @_;
    my $path = $storage->{path};
    delete $cache->{mountdata};
    if (is_mounted($storage, $cache) && is_dead($path)) {
        # Lazily, because guests may still have their images open.
        change_mounts($cache, "cannot remove the dead mount at $path", 'umount', '--lazy', $path);
    }
    if (!is_mounted($storage, $cache)) {
        $class->config_aware_base_mkdir($storage, $path);
        die "storage '$id' has no mount point: create the directory $path\n" if !-d $path;
        change_mounts($cache, "cannot mount storage '$id'", mount_command($storage));
    }
    return;
}

sub deactivate_storage {
    my ($class, $id, $storage, $cache) = @_;
    change_mounts($cache, "cannot unmount storage '$id'", 'umount', $storage->{path}) if is_mounted($storage, $cache);
    return;
}

# Without the mount, the free space would be that of the node's own disk.
sub status {
    my ($class, $id, $storage, $cache) = @_;
    return is_mounted($storage, $cache) ? $class->SUPER::status($id, $storage, $cache) : undef;
}

# Notes of backups, imports and snapshots of running guests work as in a directory.
sub get_volume_attribute { return PVE::Storage::DirPlugin::get_volume_attribute(@_) }
sub update_volume_attribute { return PVE::Storage::DirPlugin::update_volume_attribute(@_) }
sub get_volume_notes { return PVE::Storage::DirPlugin::get_volume_notes(@_) }
sub update_volume_notes { return PVE::Storage::DirPlugin::update_volume_notes(@_) }
sub get_import_metadata { return PVE::Storage::DirPlugin::get_import_metadata(@_) }
sub volume_qemu_snapshot_method { return PVE::Storage::DirPlugin::volume_qemu_snapshot_method(@_) }

sub servers {
    my ($storage) = @_;
    return ($storage->{server} // 'localhost', $storage->{server2} // ());
}

sub mount_command {
    my ($storage) = @_;
    my ($first, $second) = map { /:/ ? "[$_]" : $_ } servers($storage);
    my @options = ($second ? "backup-volfile-servers=$second" : (), $storage->{options} // ());
    my @flags = @options ? ('-o', join(',', @options)) : ();
    # A mount in the control group of pvestatd or pvedaemon would end with it, and take the disks of running guests.
    # Without the default dependencies, a shutdown ends it only after the guests.
    my @scope = qw(systemd-run --quiet --scope --collect --property=DefaultDependencies=no);
    return (@scope, 'mount', '-t', 'glusterfs', @flags, "$first:/$storage->{volume}", $storage->{path});
}

# Whether the volume is mounted at the storage's path, from whichever server.
sub is_mounted {
    my ($storage, $cache) = @_;
    my $mounts = $cache->{mountdata} //= PVE::ProcFSTools::parse_proc_mounts();
    my $path = $storage->{path} =~ s{(?<=.)/+\z}{}r;
    return any {
        my ($source, $directory, $kind) = @$_;
        $directory eq $path && $kind =~ /\Afuse\.(?:glusterfs|mortar)\z/ && $source =~ m{:/?\Q$storage->{volume}\E\z};
    } @$mounts;
}

# Whether the process of a mount has ended. A mount that only waits for its servers must stay, and may not answer.
sub is_dead {
    my ($path) = @_;
    # The kernel answers stat(2) from its cache for some seconds more, but never statfs(2).
    my $is_dead = sub { !Filesys::Df::df($path) && $! == ENOTCONN && !has_process($path) ? 1 : 0 };
    return PVE::Tools::run_fork_with_timeout(ANSWER_WITHIN, $is_dead);
}

# A mount whose bricks are all away answers ENOTCONN too. Its process has the mount point among its arguments.
sub has_process {
    my ($path) = @_;
    return any {
        my $line = eval { PVE::Tools::file_get_contents($_) } // '';
        my ($program, @arguments) = split /\0/, $line;
        ($program // '') =~ m{(?:glusterfs|mortar)\z} && any { $_ eq $path } @arguments;
    } glob '/proc/[0-9]*/cmdline';
}

sub change_mounts {
    my ($cache, $failure, @command) = @_;
    delete $cache->{mountdata};
    PVE::Tools::run_command(\@command, errmsg => $failure, timeout => MOUNTED_WITHIN);
    return;
}

1;
