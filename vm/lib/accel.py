# SPDX-License-Identifier: MIT OR Apache-2.0

"""Chooses the accelerator that can boot our kernel on this machine.

/dev/kvm may exist and not work, for instance inside another VM. So the kernel is booted once with KVM, up to
the first program of the initramfs. The result is stored for this kernel on this machine.
"""

import hashlib
import os
import re
import subprocess

# Everything that QEMU can emulate except the flags for fast string instructions, which it executes byte by byte.
TCG = ["-accel", "tcg", "-cpu", "max,-erms,-fsrm,-fzrm,-fsrs,-fsrc"]
# Each instruction takes a nanosecond of the guest's time.
COUNTING = ["-icount", "shift=0", *TCG]
KVM = ["-accel", "kvm", "-cpu", "host"]

CACHE = os.environ.get("UNUM_CACHE") or os.path.join(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "unum")

PROBE_TIMEOUT_S = 15


def choose(qemu, kernel, initramfs):
    """Returns QEMU's options for accelerator and processor."""
    if not os.access("/dev/kvm", os.R_OK | os.W_OK):
        return TCG
    with open("/proc/cpuinfo", "rb") as file:
        # Not the frequencies, which change.
        processor = [line for line in file if line.startswith((b"model name", b"flags"))][:2]
    key = hashlib.sha256(b"".join([qemu.encode(), kernel.encode(), *processor])).hexdigest()[:16]
    answer = os.path.join(CACHE, f"accel-{key}")
    if not os.path.exists(answer):
        word = "kvm" if boots(qemu, kernel, initramfs) else "tcg"
        with open(f"{answer}.{os.getpid()}", "w") as file:
            file.write(word)
        os.rename(file.name, answer)
    with open(answer) as file:
        return KVM if file.read() == "kvm" else TCG


def with_threads(options: list[str], one_thread: bool) -> list[str]:
    """Says in QEMU's options whether each emulated CPU has a thread of its own."""
    thread = os.environ.get("UNUM_TCG_THREAD") or ("single" if one_thread else "multi")
    return [f"tcg,thread={thread}" if word == "tcg" else word for word in options]


def clock(options: list[str]) -> str:
    """Tells an emulated kernel the frequency of its TSC, which is that of the host.

    On a busy host, the kernel's first measurement may be wrong. Then it rejects the exact one, and its clock drifts.
    """
    if options == COUNTING:
        return " tsc_early_khz=1000000 tsc=reliable"
    with open("/proc/cpuinfo") as file:
        # On x86, this is twice the frequency in MHz.
        found = re.search(r"^bogomips\s*: ([\d.]+)", file.read(), re.MULTILINE)
    return f" tsc_early_khz={round(float(found[1]) * 500)}" if found and options != KVM else ""


def boots(qemu, kernel, initramfs):
    """Whether the kernel reaches the initramfs with KVM."""
    line = [
        qemu, "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", *KVM,
        "-machine", "q35", "-m", "256", "-serial", "stdio", "-kernel", kernel, "-initrd", initramfs,
        "-append", "console=ttyS0 quiet panic=-1 unum.probe",
    ]
    try:
        done = subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, timeout=PROBE_TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired:
        return False
    return b"unum-probe-ok" in done.stdout
