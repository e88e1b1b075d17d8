// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs the programs of the manual as they stand there.

use super::*;

const MANUAL: &str = include_str!("../../../../../Documentation/user/ports.md");
/// The files for C.
const LIBRARY: [(&str, &str); 3] = [
    (
        "unum_queue.h",
        include_str!("../../../../../ports/c/unum_queue.h"),
    ),
    (
        "unum_ports.h",
        include_str!("../../../../../ports/c/unum_ports.h"),
    ),
    (
        "unum_serve.h",
        include_str!("../../../../../ports/c/unum_serve.h"),
    ),
];

/// A server in C.
const REVERSE: &str = r#"
#include <unum_serve.h>

static bool reverse(const struct unum_request *request, struct unum_answer *answer, void *closure)
{
	(void)closure;
	answer->length = request->length;
	answer->data = malloc(request->length + 1);
	for (size_t i = 0; i < request->length; i++)
		answer->data[i] = request->data[request->length - 1 - i];
	return request->length > 0;
}

int main(void)
{
	struct unum_ports *ports = unum_connect();

	return ports ? (int)unum_serve(ports, "~/reverse", false, reverse, NULL) : 1;
}
"#;

/// The programs in a language.
fn programs<'a>(manual: &'a str, language: &str) -> Vec<&'a str> {
    let begin = format!("```{language}\n");
    let blocks = manual.split(&begin).skip(1);
    blocks
        .map(|block| block.split("```").next().unwrap())
        .collect()
}

#[test]
fn the_messenger_of_the_manual_delivers_lines_between_users() {
    let (_machines, [one, two]) = talking();
    let messenger = programs(MANUAL, "python")[0];
    assert!(messenger.lines().count() <= 20);
    let start = |uid, on: &Running, to: u32| {
        let (input, typed) = io::pipe().unwrap();
        let program = Program::run(
            uid,
            &on.socket,
            &["-c", messenger, &to.to_string()],
            input.into(),
        );
        (program, typed)
    };
    let (mut anna, mut to_bob) = start(ANNA, &one, BOB);
    let (mut bob, mut to_anna) = start(BOB, &two, ANNA);
    wait_for("both receive", || servers(&one) == 2);
    writeln!(to_bob, "hello").unwrap();
    assert_eq!(bob.line(), format!("{ANNA}: hello"));
    writeln!(to_anna, "grüß dich").unwrap();
    assert_eq!(anna.line(), format!("{BOB}: grüß dich"));
    drop(bob);
    writeln!(to_bob, "are you there?").unwrap();
    assert_eq!(
        anna.line(),
        format!("not delivered: nobody serves ~{BOB}/messenger for you")
    );
}

#[test]
fn the_remote_call_of_the_manual_is_answered_and_then_stale_in_python_and_c() {
    let (machines, [one, two]) = talking();
    let square = programs(MANUAL, "python")[1];
    assert!(square.lines().count() <= 20);
    let server = Program::run(0, &one.socket, &["-c", square], Stdio::null());
    wait_for("it serves", || servers(&two) == 1);

    let dir = machines.dir.path();
    compile(dir, "square", programs(MANUAL, "c")[0]);
    let in_c = |number: &str| {
        let ran = Command::new(dir.join("square"))
            .arg(number)
            .env("SSI_SOCKET", &two.socket)
            .env("XDG_CACHE_HOME", dir.join("cache"))
            .output()
            .unwrap();
        String::from_utf8(ran.stdout).unwrap() + &String::from_utf8(ran.stderr).unwrap()
    };
    let in_python =
        |number: &str| Program::run(0, &two.socket, &["-c", square, number], Stdio::null()).line();
    assert_eq!(in_python("12"), "144");
    assert_eq!(in_c("13"), "169 \n");
    drop(server);
    // Each finds the answers that the other has kept.
    wait_for("it is gone", || in_python("13") == "169 (stale)");
    assert_eq!(in_c("12"), "144 (stale)\n");
    assert_eq!(in_c("14"), "nobody serves ~/square for you\n");
}

pub(super) fn compile(dir: &Path, name: &str, program: &str) {
    for (file, text) in LIBRARY {
        fs::write(dir.join(file), text).unwrap();
    }
    compile_with_headers_there(dir, name, program);
}

fn compile_with_headers_there(dir: &Path, name: &str, program: &str) {
    fs::write(dir.join("program.c"), program).unwrap();
    let compiled = Command::new("cc")
        .args(["-Wall", "-Wextra", "-Werror", "-O1", "-I."])
        .args(["program.c", "-lnats", "-o", name])
        .current_dir(dir)
        .status();
    assert!(compiled.unwrap().success());
}

#[test]
fn a_server_in_c_answers_programs_in_other_languages() {
    let (machines, [one, two]) = talking();
    let dir = machines.dir.path();
    compile(dir, "reverse", REVERSE);
    let server = Command::new(dir.join("reverse"))
        .env("SSI_SOCKET", &one.socket)
        .spawn();
    let mut server = server.unwrap();
    wait_for("it serves", || servers(&two) == 1);
    let ports = connect(&two);
    let answer = ports.call("~/reverse", b"a\0b", &soon()).unwrap();
    assert_eq!(answer.data, b"b\0a");
    assert!(matches!(
        ports.call("~/reverse", b"", &soon()),
        Err(Error::Failed(_))
    ));
    server.kill().unwrap();
    server.wait().unwrap();
    assert!(matches!(
        ports.call("~/reverse", b"x", &soon()),
        Err(Error::Nobody(_))
    ));
}

/// The programs of a released manual work with the libraries of that release and of this tree. They answer each other, and find
/// the answers that the others have kept.
#[test]
fn released_programs_and_libraries_go_on_working() {
    for release in ["ab988b61", "15ed100b", "b62f3307"] {
        work_with_those_of(release);
    }
}

fn work_with_those_of(release: &str) {
    let (machines, [one, two]) = talking();
    let new = machines.dir.path();
    let old = &new.join("old");
    fs::create_dir(old).unwrap();
    let archive = format!(
        "{}/tests/stored/{release}/ports.tar.gz",
        env!("CARGO_MANIFEST_DIR")
    );
    let mut tar = Command::new("tar");
    tar.args(["--strip-components=2", "-xzf", &archive]);
    assert!(tar.current_dir(old).status().unwrap().success());
    let manual = fs::read_to_string(old.join("ports.md")).unwrap();
    for dir in [old, new] {
        // Python finds the library beside it first.
        fs::write(dir.join("square.py"), programs(&manual, "python")[1]).unwrap();
    }
    for (name, program) in [("square", programs(&manual, "c")[0]), ("reverse", REVERSE)] {
        compile_with_headers_there(old, name, program);
        compile(new, name, program);
    }
    let run = |on: &Running, program: &Path, arguments: &[&str]| {
        let words = [&[program.to_str().unwrap()], arguments].concat();
        match program.extension() {
            Some(_) => Program::run(0, &on.socket, &words, Stdio::null()),
            None => Program::execute(0, &on.socket, &words, Stdio::null()),
        }
    };
    for (serves, calls, number, square) in [(&**old, new, "2", "4"), (new, &**old, "3", "9")] {
        let running = ["square.py", "reverse"].map(|name| run(&one, &serves.join(name), &[]));
        wait_for("both serve", || servers(&two) == 2);
        let reversed = connect(&two).call("~/reverse", b"ab", &soon()).unwrap();
        assert_eq!(reversed.data, b"ba");
        for caller in ["square.py", "square"] {
            assert_eq!(run(&two, &calls.join(caller), &[number]).line(), square);
        }
        drop(running);
        wait_for("both are gone", || servers(&two) == 0);
        for caller in ["square.py", "square"] {
            let kept = run(&two, &serves.join(caller), &[number]).line();
            assert_eq!(kept, format!("{square} (stale)"));
        }
    }
}
