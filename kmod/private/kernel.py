# SPDX-License-Identifier: GPL-2.0-only
"""Reads the types, prototypes and symbols of a kernel from its boot image and its modules."""

import re
import struct
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

BTF_HEADER = struct.Struct("<4s5I")
EXTRACT = Path(sys.argv[0]).absolute().parent.parent / "layer/linux/scripts/extract-vmlinux"
# By the ending of a module, the command that prints it.
UNPACK = {".xz": ["xz", "-dc"], ".zst": ["zstd", "-dc"], ".gz": ["gzip", "-dc"], ".ko": ["cat"]}


class Member(NamedTuple):
    declaration: str
    # Its offset and its size.
    bit: int
    bits: int


class Layout(NamedTuple):
    size: int
    # By name: the declaration with its offset and size.
    fields: dict[str, str]
    members: dict[str, Member]


def run(*command: str | Path) -> bytes:
    done = subprocess.run(command, capture_output=True)
    if done.returncode:
        sys.exit(f"{' '.join(map(str, command))} failed: {done.stderr[-1000:].decode(errors='replace')}")
    return done.stdout


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """The Python of the build root lacks what tempfile needs."""
    path = Path(run("mktemp", "-d").decode().strip())
    try:
        yield path
    finally:
        run("rm", "-r", path)


def tidy(declaration: str) -> str:
    return " ".join(declaration.split()).replace("* ", "*")


def section(elf: Path, name: str, scratch: Path) -> bytes:
    run("objcopy", "-O", "binary", "-j", name, "--set-section-flags", f"{name}=alloc,load", elf, scratch / "section")
    return (scratch / "section").read_bytes()


def layouts(file: Path, *options: str) -> dict[str, Layout]:
    """The layouts of the structs that pahole prints with these options."""
    text = run("pahole", "--suppress_aligned_attribute", *options, file).decode()
    found = {}
    for name, body, size in re.findall(r"^struct (\w+) \{$(.*?)^\t/\* size: (\d+)", text, re.M | re.S):
        fields, members = {}, {}
        for declaration, offset, length in re.findall(r"^\t+(.+); +/\* +(\d+(?:: *\d+)?) +(\d+) \*/", body, re.M):
            if field := re.search(r"(\w+)(?:\)\(|\[|:|$)", declaration):
                fields[field[1]] = f"`{tidy(declaration)}` at offset {offset}, size {length}"
                byte, _, bit = offset.partition(":")
                bits = int(declaration.rpartition(":")[2]) if bit else 8 * int(length)
                members[field[1]] = Member(tidy(declaration).replace("[0]", "[]"), 8 * int(byte) + int(bit or 0), bits)
        found[name] = Layout(int(size), fields, members)
    return found


def joined(*parts: bytes) -> bytes:
    """The BTF of a module continues the types and strings of the kernel's. pfunct reads them only as one file."""
    types = strings = b""
    for part in parts:
        magic, start, types_at, types_size, strings_at, strings_size = BTF_HEADER.unpack_from(part)
        types += part[start + types_at :][:types_size]
        strings += part[start + strings_at :][:strings_size]
    return BTF_HEADER.pack(magic, BTF_HEADER.size, 0, len(types), len(types), len(strings)) + types + strings


def kallsyms(rodata: bytes) -> list[str]:
    """The symbols of a stripped kernel, each after the letter of its type. No tool reads what scripts/kallsyms.c writes:

    the number of names; the names, each a length and tokens; the offset of every 256th name; the text of 256 tokens.
    """
    # A character that occurs in names is its own token.
    for digits in re.finditer(b"\0".join(b"%d" % n for n in range(10)), rodata):
        table = digits.start()
        for _ in range(ord("0")):
            table = rodata.rfind(b"\0", 0, table - 1) + 1
        tokens = rodata[table : table + 65536].decode("latin-1").split("\0")
        # Older kernels align each part to 8 bytes.
        table -= 0 if any(rodata[table - 4 : table]) else 4
        offsets = table - 8
        while offsets > 0 and any(rodata[offsets : offsets + 4]):
            offsets -= 4
        blocks, last = (table - offsets) // 4, int.from_bytes(rodata[table - 4 : table], "little")
        for start in range((offsets - last) & ~3, max(offsets - last - 65536, 0), -4):
            count = int.from_bytes(rodata[start - 4 : start], "little") or int.from_bytes(rodata[start - 8 : start], "little")
            if (count + 255) // 256 != blocks:
                continue
            names: list[str] = []
            at = start
            while len(names) < count and at < offsets:
                length, at = rodata[at], at + 1
                if length & 128:
                    length, at = length & 127 | rodata[at] << 7, at + 1
                names.append(rodata[at : at + length].decode("latin-1").translate(tokens))
                at += length
            if len(names) == count and 0 <= offsets - at < 8:
                return names
    sys.exit("the boot image has no symbols of a known format: compare kmod/private/kernel.py with scripts/kallsyms.c")


class Binary:
    """The kernel itself, or one of its modules."""

    def __init__(self, btf: Path, symbols: list[str]) -> None:
        self.btf = btf
        # Probes find functions by these names. BTF is not enough: it says f where the compiler has made f.isra.0.
        self.functions = Counter(symbol[1:] for symbol in symbols if symbol[0] in "tTW")
        text = run("pfunct", "-F", "btf", "--prototypes", btf).decode()
        self.prototypes = {line.partition("(")[0].split()[-1]: line.rstrip(";") for line in text.splitlines() if line}


def btf_file(elf: Path, base: Path | None, scratch: Path) -> Path:
    """Writes the BTF of the kernel, or that of a module behind the kernel's."""
    own = section(elf, ".BTF", scratch) or sys.exit(f"{elf.name} has no BTF, so the modules cannot be checked against it")
    btf = scratch / f"{elf.name}.btf"
    btf.write_bytes(joined(base.read_bytes(), own) if base else joined(own))
    return btf


def extract(kernel: Path, scratch: Path) -> Path:
    """Writes the ELF file of the kernel whose modules are in this directory."""
    elf, image = scratch / "vmlinux", kernel / "vmlinuz"
    elf.write_bytes(run("sh", EXTRACT, image if image.exists() else f"/boot/vmlinuz-{kernel.name}"))
    return elf


def unpack(kernel: Path, module: str, scratch: Path) -> Path | None:
    """Writes the ELF file of one of its modules."""
    if not (packed := next(kernel.rglob(f"{module}.ko*"), None)):
        return None
    elf = scratch / f"{module}.ko"
    elf.write_bytes(run(*UNPACK[packed.suffix], packed))
    return elf


def vdso_functions(elf: Path, scratch: Path) -> Iterator[tuple[str, int]]:
    """The names and sizes of the functions in the kernel's vdso for 64-bit programs, which is an ELF file inside its own."""
    data, vdso = elf.read_bytes(), scratch / "vdso"
    for start in re.finditer(b"\x7fELF\x02\x01\x01\0{9}\x03\0", data):
        image = data[start.start() :][: 1 << 16]
        if b"__vdso_clock_gettime" in image:
            vdso.write_bytes(image)
            symbols = re.findall(r"^\w+ (\w+) [TW] (\w+)", run("nm", "-DS", vdso).decode(), re.M)
            yield from ((name, int(size, 16)) for size, name in symbols)


def read_image(elf: Path, scratch: Path) -> Binary:
    return Binary(btf_file(elf, None, scratch), kallsyms(section(elf, ".rodata", scratch)))


def read_module(elf: Path, base: Binary, scratch: Path) -> Binary:
    return Binary(btf_file(elf, base.btf, scratch), ["".join(line.split()[-2:]) for line in run("nm", elf).decode().splitlines()])
