// SPDX-License-Identifier: MIT OR Apache-2.0

//! Messages and replies that no program of ours sends, and servers that do not answer. `ports/src/tests.rs` has the same
//! for Rust.

use super::manual::compile;
use super::*;

/// Serves a name, or calls one. A server prints the number of each request, and never answers `wait`.
const WHO: &str = r#"
#include <unum_serve.h>

static bool who(const struct unum_request *request, struct unum_answer *answer, void *closure)
{
	(void)closure;
	printf("%llu\n", (unsigned long long)request->number);
	fflush(stdout);
	while (request->length == 4 && !memcmp(request->data, "wait", 4))
		pause();
	answer->data = malloc(64);
	answer->length = (size_t)snprintf(answer->data, 64, "%u %.*s", request->uid, (int)request->length, request->data);
	return true;
}

int main(int argc, char **argv)
{
	struct unum_ports *ports = unum_connect();
	struct unum_answer answer;

	if (!ports || argc < 2)
		return 1;
	if (argc == 2) {
		/* As if the user had been an administrator when the program was started. */
		ports->shared = true;
		unum_serve(ports, argv[1], true, who, NULL);
		puts(ports->why);
	} else if (unum_call(ports, argv[1], argv[2], strlen(argv[2]), 20000, false, &answer) == UNUM_DONE) {
		puts(answer.data);
		free(answer.data);
	}
	unum_close(ports);
	return 0;
}
"#;

/// Runs the program in C.
fn who(uid: u32, on: &Running, arguments: &[&str]) -> Program {
    let program = on.socket.ancestors().nth(2).unwrap().join("who");
    let command = [&[program.to_str().unwrap()], arguments].concat();
    Program::execute(uid, &on.socket, &command, Stdio::null())
}

#[test]
fn a_server_drops_odd_messages_and_goes_on() {
    let (machines, [one, two]) = talking();
    compile(machines.dir.path(), "who", WHO);
    let _in_c = who(0, &one, &["~/c"]);
    let serve = "
import threading
def named(name):
    def answer(request):
        print(name, request.uid, request.data.decode())
        return f'{request.uid} {request.data.decode()}'
    return answer
threading.Thread(target=ports.serve, args=('~/own', named('own')), daemon=True).start()
ports.serve('~/python', named('python'), all_users=True)";
    let mut in_python = Program::start(0, &one.socket, serve);
    wait_for("all serve", || servers(&two) == 3);

    let send = r"
link = ports._link()
def later(): return ports.time.monotonic() + 10
for name in ('python', 'c'):
    with ports._Question(link) as question:
        question.send(f'port.0.{name}.BOB', b'', later())
        server = question.reply(later())[0][1]
    with ports._Question(link) as question:
        to, own = f'work.0.{server}.BOB'.encode(), f'{link.inbox}.{question._secret}'.encode()
        # The last word is no number or no text, the reply would go to another user, and white space does not end a word.
        odd = [(to + b'.x', own), (to + b'.\xff', own), (to + b'.\xc2\xb2', own), (to + b'.5', b'port.BOB.spy.0')]
        odd += [(to + b'.5\x0b%d' % number, own) for number in range(9)]
        odd += [(to + b'.5\x0c%d' % number, b'') for number in range(9)]
        for subject, reply in odd:
            link._write(b'PUB ' + subject + b' ' + reply + b' 3\r\nodd\r\n')
        question.send(f'work.0.{server}.BOB.7', b'good', later())
        print(*question.reply(later()))
# As if the user had been an administrator when the program was started.
link.access = ports._Access('', '', BOB, True)
try: ports.serve('shared', print)
except ports.Error as e: print(e)
# The other end is gone.
link._stream = ports.socket.socket()
print(link._write(b'x'))";
    let send = send.replace("BOB", &BOB.to_string());
    let mut bob = Program::start(BOB, &two.socket, &send);
    assert_eq!(bob.line(), format!("['done'] b'{BOB} good'"));
    assert_eq!(bob.line(), format!("['done'] b'{BOB} good'"));
    assert_eq!(in_python.line(), format!("python {BOB} good"));
    assert_eq!(bob.line(), "only administrators serve shared: use ~/shared");
    assert_eq!(bob.line(), "False");
    assert_eq!(who(BOB, &two, &["shared"]).line(), "Not Permitted");
}

#[test]
fn a_caller_ignores_odd_replies() {
    let (machines, [one]) = talking();
    compile(machines.dir.path(), "who", WHO);
    let serve = "
link = ports._link()
def reply(message, kind, data):
    for odd in ('', '.nobody.x', '.here', '.x', '.x.y'): link.reply(message.reply + odd)
    link.reply(message.reply + kind, data)
link.subscribe('port.BOB.odd.*', 'servers', lambda message: reply(message, '.here.me', b''))
link.subscribe('work.BOB.me.*.*', '', lambda message: reply(message, '.done', b'right'))
while True: ports.time.sleep(1)";
    let serve = serve.replace("BOB", &BOB.to_string());
    let _bob = Program::start(BOB, &one.socket, &serve);
    wait_for("it serves", || servers(&one) == 1);
    let name = format!("~{BOB}/odd");
    let call = format!("print(ports.call('{name}', 'x', 20).decode())");
    assert_eq!(Program::start(ANNA, &one.socket, &call).line(), "right");
    assert_eq!(who(ANNA, &one, &[&name, "x"]).line(), "right");
    let answer = connect(&one).call(&name, b"x", &soon()).unwrap();
    assert_eq!(answer.data, b"right");
}

#[test]
fn a_stopped_server_is_given_up_and_a_slow_one_is_not() {
    let (machines, [one, two]) = talking();
    compile(machines.dir.path(), "who", WHO);
    let slow = "
def wait(request):
    print(request.number)
    while True: ports.time.sleep(1)
ports.serve('~/python', wait)";
    let first = [
        ("~/python", Program::start(0, &one.socket, slow)),
        ("~/c", who(0, &one, &["~/c"])),
    ];
    wait_for("both serve", || servers(&two) == 2);
    let how = Call {
        timeout: Duration::from_secs(90),
        ..soon()
    };
    thread::scope(|scope| {
        let calls = first.map(|(name, mut server)| {
            let (caller, how) = (connect(&two), &how);
            let call = scope.spawn(move || caller.call(name, b"wait", how));
            (server.line(), server, call)
        });
        let quick = "
import threading
def answer(request): return str(request.number)
threading.Thread(target=ports.serve, args=('~/c', answer), daemon=True).start()
ports.serve('~/python', answer)";
        let _second = Program::start(0, &one.socket, quick);
        wait_for("all serve", || servers(&two) == 4);
        thread::sleep(Duration::from_secs(12));
        for (_, server, call) in &calls {
            assert!(!call.is_finished(), "a server was given up that works");
            let pid = i32::try_from(server.0.id()).unwrap();
            kill(Pid::from_raw(pid), Signal::SIGSTOP).unwrap();
        }
        let stopped = Instant::now();
        for (number, _server, call) in calls {
            let answer = call.join().unwrap().unwrap();
            assert_eq!(answer.data, number.as_bytes());
        }
        let took = stopped.elapsed();
        assert!(took < Duration::from_secs(40), "{took:?}");
    });
}
