# SPDX-License-Identifier: GPL-2.0-only
"""Reads the types, prototypes and symbols of a kernel from its boot image and its modules."""

import os
import re
import struct
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import NamedTuple

BTF_HEADER = struct.Struct("<4s5I")
SOURCE = Path(os.environ.get("LINUX_SOURCE", "/usr/src/linux"))
# By the ending of a module, the command that prints it.
UNPACK = {".xz": ["xz", "-dc"], ".zst": ["zstd", "-dc"], ".gz": ["gzip", "-dc"], ".ko": ["cat"]}


class Layout(NamedTuple):
    size: int
    # By name: the declaration with its offset and size.
    fields: dict[str, str]


def run(*command: str | Path) -> bytes:
    done = subprocess.run(command, capture_output=True)
    if done.returncode:
        sys.exit(f"{' '.join(map(str, command))} failed: {done.stderr[-1000:].decode(errors='replace')}")
    return done.stdout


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
        fields = {}
        for declaration, offset, length in re.findall(r"^\t+(.+); +/\* +(\d+(?:: *\d+)?) +(\d+) \*/", body, re.M):
            if field := re.search(r"(\w+)(?:\)\(|\[|:|$)", declaration):
                fields[field[1]] = f"`{tidy(declaration)}` at offset {offset}, size {length}"
        found[name] = Layout(int(size), fields)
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
        offsets = table - 8
        while offsets > 0 and any(rodata[offsets : offsets + 4]):
            offsets -= 4
        blocks, last = (table - offsets) // 4, int.from_bytes(rodata[table - 4 : table], "little")
        for start in range((offsets - last) & ~3, max(offsets - last - 65536, 0), -4):
            count = int.from_bytes(rodata[start - 4 : start], "little")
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
            if len(names) == count and 0 <= offsets - at < 4:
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


def btf_of(elf: Path, scratch: Path) -> bytes:
    return section(elf, ".BTF", scratch) or sys.exit(f"{elf.name} has no BTF, so the modules cannot be checked against it")


def read_image(image: Path, scratch: Path) -> Binary:
    elf, btf = scratch / "vmlinux", scratch / "vmlinux.btf"
    elf.write_bytes(run("sh", SOURCE / "scripts/extract-vmlinux", image))
    btf.write_bytes(joined(btf_of(elf, scratch)))
    return Binary(btf, kallsyms(section(elf, ".rodata", scratch)))


def read_module(packed: Path, base: Binary, scratch: Path) -> Binary:
    elf, btf = scratch / packed.stem, scratch / f"{packed.stem}.btf"
    elf.write_bytes(run(*UNPACK[packed.suffix], packed))
    btf.write_bytes(joined(base.btf.read_bytes(), btf_of(elf, scratch)))
    return Binary(btf, ["".join(line.split()[-2:]) for line in run("nm", elf).decode().splitlines()])
