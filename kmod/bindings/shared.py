# SPDX-License-Identifier: GPL-2.0-only
"""Translates the definitions that the list `shared` names from Rust to C.

It understands little of Rust. That is safe, because rustc compares each offset and number of the result with the original.
"""

import re
import sys
from pathlib import Path


def code(file: Path) -> str:
    return re.sub(r"//.*", "", file.read_text())


class Shared:
    def __init__(self, source: Path) -> None:
        self.top = source / "src"
        self.texts = {file: code(file) for file in sorted(self.top.rglob("*.rs")) if "tests" not in file.stem}
        # By their names in C, the paths in Rust.
        self.structs: dict[str, str] = {}
        self.numbers: dict[str, str] = {}
        self.lines = ["#pragma once", "#include <linux/types.h>"]
        for line in re.sub(r"#.*", "", (source / "bindings/shared").read_text()).splitlines():
            match line.split():
                case []:
                    pass
                case ["struct", name, path]:
                    self.add_struct(name, path)
                case ["const", name, path]:
                    module, _, last = path.rpartition("::")
                    self.add_number(name, path, self.expression(module, last))
                case ["all", prefix, path]:
                    self.add_all(prefix, path)
                case _:
                    sys.exit(f"kmod/bindings/shared: `{line}` must have a kind (struct, const, all), a name and a path")

    def find(self, module: str, pattern: str) -> re.Match[str]:
        """The first match in the file of a module, or else in those below it, or else around it."""
        folder = str(self.top.joinpath(*module.split("::")))
        for start in (f"{folder}.rs", f"{folder}/mod.rs", f"{folder}/"):
            for file, text in self.texts.items():
                if str(file).startswith(start) and (found := re.search(pattern, text, re.M | re.S)):
                    return found
        if not module:
            sys.exit(f"kmod/bindings/shared: no definition matches `{pattern}`")
        return self.find(module.rpartition("::")[0], pattern)

    def body(self, kinds: str, path: str) -> re.Match[str]:
        module, _, name = path.rpartition("::")
        return self.find(module, rf"^( *)(?:pub )?(?P<kind>{kinds}) {name}(?:: \w+)? \{{(?P<body>.*?)^\1\}}")

    def expression(self, module: str, text: str) -> str:
        def constant(name: re.Match[str]) -> str:
            return self.expression(module, self.find(module, rf"const {name[1]}: \w+ = (.*?);")[1])

        text = re.sub(r"\b\d\w*", lambda number: str(int(number[0], 0)), text.replace("u32::MAX", "0xffffffff"))
        text = re.sub(r"\b1 << (\d+)", lambda shift: str(1 << int(shift[1])), text)
        return "(" + re.sub(r"(?:\w+::)*\b([A-Z]\w+)", constant, text) + ")"

    def add_struct(self, name: str, path: str) -> None:
        found = self.body("struct", path)
        known = {other.rpartition("::")[2]: f"struct {c}" for c, other in self.structs.items()}
        self.lines.append(f"struct {name} {{")
        for field, kind, rest in re.findall(r"(\w+): \[*(\w+)(.*),", found["body"]):
            sizes = "".join(f"[{self.expression(path, size)}]" for size in reversed(re.findall(r"; (.*?)\]", rest)))
            self.lines.append(f"\t{known.get(kind) or re.sub('^i', 's', kind.lower())} {field}{sizes};")
        is_packed = "unaligned! {" in found.string[: found.start()].rpartition("\n}")[2]
        self.lines.append("} __packed;" if is_packed else "};")
        self.structs[name] = path

    def add_number(self, name: str, path: str, value: str) -> None:
        self.lines.append(f"#define {name} {value}")
        self.numbers[name] = path

    def add_all(self, prefix: str, path: str) -> None:
        found = self.body("enum|mod|impl", path)
        if found["kind"] != "enum":
            for name, value in re.findall(r"pub const (\w+): [ui]\w+ = (.*);", found["body"]):
                self.add_number(prefix + name, f"{path}::{name}", self.expression(path, value))
            return
        number = -1
        for name, value in re.findall(r"(\w+)(?: = (\w+))?,", found["body"]):
            number = int(value, 0) if value else number + 1
            self.add_number(prefix + re.sub(r"\B(?=[A-Z])", "_", name).upper(), f"{path}::{name}", str(number))
