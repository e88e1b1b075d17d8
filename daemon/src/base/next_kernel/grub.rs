// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the entry that GRUB boots, in a menu as `update-grub` writes it. Conditions in the menu are not evaluated.

/// Blocks within more blocks than this end the menu.
const MAX_DEPTH: usize = 8;

/// What an entry for Linux loads.
#[derive(Clone)]
pub(super) struct Linux {
    /// The path of the kernel on its file system.
    pub(super) image: String,
    pub(super) has_initramfs: bool,
    options: Vec<String>,
}

impl Linux {
    /// Its command line as the kernel gets it, unless GRUB would put variables in.
    pub(super) fn command_line(&self) -> Option<String> {
        let quoted = self.options.iter().map(|word| match word.contains(' ') {
            true => format!("\"{word}\""),
            false => word.clone(),
        });
        Some(Vec::from_iter(quoted).join(" ")).filter(|line| !line.contains('$'))
    }

    /// Whether its command line has one of these words.
    pub(super) fn has_any(&self, options: &[&str]) -> bool {
        self.options.iter().any(|o| options.contains(&o.as_str()))
    }
}

/// An entry, or a submenu.
#[derive(Default)]
struct Entry {
    /// Its title and its ID.
    names: Vec<String>,
    linux: Option<Linux>,
    entries: Vec<Entry>,
}

/// What boots with these contents of `grub.cfg` and `grubenv`, unless that entry is not for Linux.
pub(super) fn next(menu: &str, environment: &str) -> Option<Linux> {
    let variable = |name| {
        let value = environment.lines().find_map(|line| line.strip_prefix(name));
        value.filter(|value| !value.is_empty())
    };
    let lines = Vec::from_iter(menu.lines().map(words));
    let default = lines.iter().rev().find_map(|line| match &line[..] {
        [set, what] if set == "set" => what.strip_prefix("default="),
        _ => None,
    });
    // `grub-reboot` sets the first variable, and `grub-set-default` the second.
    let wanted = variable("next_entry=").or(match default {
        Some("${saved_entry}") => variable("saved_entry="),
        other => other,
    });
    let mut path = wanted.unwrap_or_default().split('>');
    let mut entry = &block(&mut lines.iter(), 0);
    while let Some(first) = entry.entries.first() {
        let name = path.next().unwrap_or_default();
        let found = match name.parse::<usize>() {
            Ok(index) => entry.entries.get(index),
            Err(_) => entry
                .entries
                .iter()
                .find(|e| e.names.iter().any(|n| n == name)),
        };
        entry = found.unwrap_or(first);
    }
    entry.linux.clone()
}

/// Reads up to the end of a block.
fn block(lines: &mut std::slice::Iter<'_, Vec<String>>, depth: usize) -> Entry {
    let mut entry = Entry::default();
    while let Some(line) = lines.next().filter(|_| depth <= MAX_DEPTH) {
        match Vec::from_iter(line.iter().map(String::as_str))[..] {
            ["}"] if depth > 0 => break,
            ["menuentry" | "submenu", title, ref options @ .., "{"] => {
                let id = options
                    .iter()
                    .skip_while(|o| !["--id", "$menuentry_id_option"].contains(o))
                    .nth(1);
                let names = id
                    .into_iter()
                    .chain([&title])
                    .map(|name| (*name).to_owned())
                    .collect();
                entry.entries.push(Entry {
                    names,
                    ..block(lines, depth + 1)
                });
            }
            [.., "{"] => drop(block(lines, depth + 1)),
            ["linux" | "linuxefi", image, ..] => {
                entry.linux = Some(Linux {
                    image: image.to_owned(),
                    has_initramfs: false,
                    options: line[2..].to_vec(),
                });
            }
            ["initrd" | "initrdefi", ..] => {
                if let Some(linux) = &mut entry.linux {
                    linux.has_initramfs = true;
                }
            }
            _ => {}
        }
    }
    entry
}

/// Splits a line as a shell does.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (None, '#') if word.is_none() => break,
            (None, ' ' | '\t') => words.extend(word.take()),
            (None, '\'' | '"') => quote = Some(c),
            (None, '\\') => word.get_or_insert_default().extend(chars.next()),
            _ if quote == Some(c) => quote = None,
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(menu: &str, environment: &str) -> Option<String> {
        Some(next(menu, environment)?.image)
    }

    #[test]
    fn a_command_line_keeps_its_words_and_has_no_variables() {
        let line =
            |options| next(&format!("menuentry a {{\nlinux /a {options}\n}}"), "")?.command_line();
        assert_eq!(line("ro  a='b c'").unwrap(), "ro \"a=b c\"");
        assert_eq!(line("ro $vt_handoff"), None);
    }

    const MENU: &str = r#"
if [ "${next_entry}" ] ; then
   set default="${next_entry}"
else
   set default="DEFAULT"
fi
function gfxmode {
    set gfxpayload="${1}"
}
# menuentry 'Gone' {
menuentry 'Debian' --class os $menuentry_id_option 'simple' {
    linux /new root=/dev/vda ro
}
submenu 'Ann'\''s options' $menuentry_id_option 'advanced' {
    menuentry 'Debian, with Linux 8' --class os $menuentry_id_option 'eight' {
        linux /new
    }
    menuentry 'Debian, with Linux 7' --class os $menuentry_id_option 'seven' {
        linux /old
    }
}
menuentry 'UEFI Firmware Settings' {
    fwsetup
}"#;

    #[test]
    fn entries_are_chosen_by_number_title_or_id() {
        for (default, environment, expected) in [
            ("0", "saved_entry=1>1\nnext_entry=\n###", Some("/new")),
            ("1>1", "", Some("/old")),
            ("Ann's options>Debian, with Linux 7", "", Some("/old")),
            ("${saved_entry}", "saved_entry=advanced>seven", Some("/old")),
            ("${saved_entry}", "", Some("/new")),
            ("0", "next_entry=advanced>1", Some("/old")),
            ("seven", "", Some("/new")),
            ("9", "", Some("/new")),
            ("2", "", None),
        ] {
            let found = image(&MENU.replace("DEFAULT", default), environment);
            assert_eq!(found.as_deref(), expected, "{default}, {environment}");
        }
        assert_eq!(image(&"submenu a {\n".repeat(50_000), ""), None);
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(text in "(submenu a \\{\n|\\}\n|linux |set default=|next_entry=|[\n>1'\"\\\\ ]|\\PC){0,40}") {
            image(&text, &text);
        }
    }
}
