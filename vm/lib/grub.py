# SPDX-License-Identifier: MIT OR Apache-2.0

"""Nodes of `up --grub`, which boot the kernels on their own disks."""

import pathlib
import subprocess

from failure import Failure

SCRIPTS = pathlib.Path(__file__).resolve().parent.parent


def make_disks(state: str, disks: str, count: int, *, dkms: bool, secure_boot: bool) -> None:
    """Makes the disks, the apt repository of the nodes, and their firmware. The cluster's directory gets links to the last two."""
    lines = [[f"{SCRIPTS}/servers", disks, str(count), *(["--dkms"] if dkms else [])]]
    if secure_boot:
        lines.append([f"{SCRIPTS}/firmware", f"{disks}/firmware"])
        pathlib.Path(state, "firmware").symlink_to(f"{disks}/firmware")
    if any(subprocess.run(line, stdin=subprocess.DEVNULL, check=False).returncode != 0 for line in lines):
        raise Failure("the disks cannot be made: see the lines above")
    pathlib.Path(state, "repository").symlink_to(f"{disks}/repository")


def options(disks: str, *, secure_boot: bool) -> list[str]:
    """What QEMU gets in place of a kernel."""
    uefi = [
        "-machine", "smm=on", "-global", "driver=cfi.pflash01,property=secure,value=on",
        "-drive", f"if=pflash,format=raw,readonly=on,file={disks}/firmware/code",
        "-drive", f"if=pflash,format=raw,file={disks}/firmware/variables",
        "-drive", f"if=none,id=esp,format=raw,file={disks}/firmware/esp", "-device", "ide-hd,drive=esp",
    ]
    return [
        *(uefi if secure_boot else []),
        "-fsdev", f"local,id=repository,path={disks}/repository/public,security_model=none,readonly=on",
        "-device", "virtio-9p-pci,fsdev=repository,mount_tag=repository",
    ]
