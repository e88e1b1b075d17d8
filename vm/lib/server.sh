# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash
#
# The files of a Debian server that has GRUB and unattended-upgrades, and no kernel yet. Source it after common.sh.

SERVER_PACKAGES=(systemd-sysv udev dbus dbus-user-session libnss-systemd libpam-systemd login e2fsprogs initramfs-tools zstd
    apparmor grub-pc-bin grub2-common unattended-upgrades iproute2 kexec-tools kmod procps python3 tmux)

build_server() {
    local root=$1 mirror
    mirror=$(mirror)
    say "a server with Debian trixie, from $mirror (a minute)"
    mmdebstrap --quiet --variant=minbase --include="${SERVER_PACKAGES[*]}" --dpkgopt=force-unsafe-io \
        --dpkgopt='path-exclude=/usr/share/locale/*' trixie "$root" "deb $mirror trixie main" ||
        die "mmdebstrap failed: see its lines above; the mirror must be reachable"
}

# new_server ROOT - makes such a tree, on the file system of the cache. It knows no archive.
new_server() {
    local root=$1 tree kernel='/usr/lib/modules/*/kernel'
    host_packages mmdebstrap debian-archive-keyring
    tree=$(cached server "$(key_of -- "${SERVER_PACKAGES[*]}" "$(declare -f build_server)")" build_server)
    copy_tree "$tree" "$root"
    cp -a --remove-destination "$tree/etc" "$root/"
    rm "$root/etc/apt/sources.list"
    # With the modules for all hardware and all file systems, an emulated machine needs many minutes to install a kernel.
    {
        printf "path-exclude=$kernel/%s/*\\n" arch/x86/kvm drivers fs net sound
        printf "path-include=$kernel/%s*\\n" drivers/{virtio/,block/virtio,char/virtio,net/virtio,net/net_failover} \
            fs/{9p,autofs,binfmt_misc,configfs,ext4,efivarfs,fuse,jbd2,mbcache,netfs,nfs/nfs.ko} net/{9p,core,ipv4/*diag,tls,unix}
    } >"$root/etc/dpkg/dpkg.cfg.d/few-modules"
    printf '%s\n' MODULES=list RESUME=none FSTYPE=ext4 COMPRESSLEVEL=1 >"$root/etc/initramfs-tools/conf.d/few-modules"
    printf '%s\n' virtio_pci virtio_blk ext4 >>"$root/etc/initramfs-tools/modules"
}
