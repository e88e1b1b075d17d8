# SPDX-License-Identifier: MIT OR Apache-2.0

"""The command line of vm/cluster.

Modules are imported where they are needed: `exec` is called often and should start at once.
"""

import os
import sys

from failure import Failure

USAGE = """\
usage: vm/cluster VERB ...
  up N [--cpus C] [--mem MIB] [--template | --mixed] [--checkers] [--systemd] [--overlay] [--no-ssi | --no-form]
       [--apps] [--cockpit] [--everyday] [--large] [--sites] [--emulated] [--newest] [--bench [--plain] | --released COMMIT]
                          boot nodes n1..nN, load the module, start ssid on each, form a cluster
  up N --stock [--everyday | --volumes | --pods] [--oldest] [--cpus C] [--mem MIB]
                          boot machines as Debian installs them, with systemd as it is shipped, and without Unum;
                          later clusters start from snapshots of their first boots
  up N --grub [--dkms] [--secure-boot] [--cpus C] [--mem MIB]
                          like --stock, but GRUB boots Debian's kernel packages, and Unum is installed from a repository;
                          with --dkms it is not installed, and /srv has the packages; --secure-boot is for one node
  down                    end all nodes; their logs stay in the directory that is printed
  exec NODE [-t] -- CMD.. run a command; -t gives it a terminal
  login NODE [--user U]   log in, as root or that user; such a login sees the processes of all nodes
  push NODE SRC DST       copy a file into a node
  console NODE            print the path of the node's console log
  kill NODE               power cut
  start NODE [SERIES]     boot a node again, with another kernel if one is named
  reboot NODE [SERIES]    let a node of `up --stock` shut down and boot again; it keeps its disk
  freeze NODE             stop a node's processors
  thaw NODE               let them go on
  cut A B [A B ...]       drop all frames between two nodes, silently
  heal A B [A B ...]      no longer drop them
  status                  what runs, and the frames that went from node to node
  check                   fail if a kernel complained or a node is tainted by more than the module
NODE is `2` or `n2`. The environment variable CLUSTER names the cluster (default: unum), and UNUM_CPUS is the
default of --cpus (2).
  --template  starts copies of one VM that has booted, which is faster; they differ in less than nodes should
  --mixed     n1 boots the oldest kernel of vm/release, the others the newest; only the processor of n2 has protection keys
  --oldest    n1 boots the oldest kernel of vm/release, the others the newest
  --newest    all boot the newest, as with UNUM_NEWEST=1 in the environment; otherwise they boot the oldest
  --checkers  turns the stock kernel's own checkers on
  --systemd   process 1 is systemd, and ssid a service of it; not with --template
  --overlay   the root file system is a tmpfs over a disk that is only read, and not ext4
  --cockpit   like --systemd, with a disk image that has Cockpit
  --everyday  takes the full disk image, with Java, Jupyter, databases, DRBD, WireGuard, podman and others
  --apps, --volumes, --pods, --sites   take the same; with --stock, --sites adds NetworkManager
  --large     the same with 8 GiB and four CPUs in two NUMA nodes, unless --mem or --cpus follows
  --emulated  does without KVM, so that the processor is the same on every host
  --counting  the same, and the clock of a busy node counts its instructions as nanoseconds; for nodes with one CPU
  --disk MIB  is the size of the second disk, which has /var/lib/ssid except with --stock; by default that of the memory
  --one-thread  lets the emulated CPUs of a node take turns: none spins for another, but they meet in fewer races;
              UNUM_TCG_THREAD=single or multi decides this for all clusters
  --no-ssi    only boots; neither module nor ssid
  --no-form   leaves it at ssid on each: they are in no cluster
  --bench     takes module and programs of build/bench/, which are not for use
  --plain     makes its links without TLS
  --released  takes those of an earlier release, which vm/released builds for the newest kernel
"""


class Usage(Exception):
    """The command line is wrong."""


def main(args):
    """Runs one verb; returns the exit status."""
    if not args or args[0] in ("-h", "--help", "help"):
        sys.stdout.write(USAGE)
        return 0 if args else 2
    verb, args = args[0], args[1:]
    try:
        if verb not in VERBS:
            raise Usage(f"there is no verb {verb}")
        return VERBS[verb](args) or 0
    except Usage as error:
        sys.stderr.write(f"vm/cluster: {error}\n{USAGE}")
        return 2
    except Failure as error:
        sys.stderr.write(f"vm/cluster: {error}\n")
        return 255 if verb == "exec" else 1
    except KeyboardInterrupt:
        return 130


def state():
    """The directory of the cluster that CLUSTER names."""
    name = os.environ.get("CLUSTER") or "unum"
    if not name.replace("-", "").replace("_", "").replace(".", "").isalnum() or name.startswith("."):
        raise Failure(f"CLUSTER={name} cannot be a name: letters, digits, and - _ . inside")
    return os.path.join(os.environ.get("XDG_RUNTIME_DIR") or "/run", "unum", name)


def node_number(word):
    """`2` or `n2`, as a number."""
    digits = word.removeprefix("n")
    if not digits.isdecimal():
        raise Usage(f"{word} is no node: say 2 or n2")
    return int(digits)


def node_directory(word):
    """The directory of a node that runs, or ran."""
    path = os.path.join(state(), f"n{node_number(word)}")
    if not os.path.isdir(path):
        raise Failure(f"there is no {word} in {state()}: vm/cluster up starts nodes")
    return path


def take(args, count, what):
    """Returns `args`, which must have exactly `count` elements."""
    if len(args) != count:
        raise Usage(what)
    return args


def cluster():
    """The cluster that CLUSTER names."""
    import cluster as module

    return module.Cluster(state())


def verb_exec(args):
    terminal = False
    if not args:
        raise Usage("exec NODE [-t] -- CMD...")
    node, args = args[0], args[1:]
    if args[:1] == ["-t"]:
        terminal, args = True, args[1:]
    if args[:1] != ["--"] or len(args) < 2:
        raise Usage("exec NODE [-t] -- CMD...")
    import channel

    return channel.run(node_directory(node), args[1:], terminal)


def verb_login(args):
    if len(args) not in (1, 3) or args[1:2] not in ([], ["--user"]):
        raise Usage("login NODE [--user U]")
    import channel

    return channel.run(node_directory(args[0]), ["su", "-l", args[2] if len(args) == 3 else "root"], True)


def verb_push(args):
    node, source, destination = take(args, 3, "push NODE SRC DST")
    import channel

    return channel.push(node_directory(node), source, destination)


def verb_console(args):
    (node,) = take(args, 1, "console NODE")
    print(os.path.join(node_directory(node), "console.log"))


def verb_up(args):
    options = {"mem": 512, "disk": 0, "ssi": True, "form": True, "released": None}
    options |= dict.fromkeys(("template", "checkers", "systemd", "stock", "overlay", "mixed", "bench", "plain"), False)
    options["apps"] = options["cockpit"] = options["everyday"] = options["large"] = options["volumes"] = options["pods"] = False
    options["sites"] = options["emulated"] = options["oldest"] = options["one-thread"] = options["counting"] = False
    options["grub"] = "--grub" in args
    options["dkms"] = options["secure-boot"] = False
    options["newest"] = "--released" in args or bool(os.environ.get("UNUM_NEWEST"))
    count = None
    args = ["--cpus", os.environ.get("UNUM_CPUS") or "2", *args]
    while args:
        word = args.pop(0)
        if word in ("--cpus", "--mem", "--disk"):
            if not args or not args[0].isdecimal():
                raise Usage(f"{word} needs a number")
            options[word[2:]] = int(args.pop(0))
        elif word == "--released":
            if not args:
                raise Usage("--released takes a commit")
            options["released"] = args.pop(0)
        elif word in ("--template", "--checkers", "--systemd", "--overlay", "--mixed", "--bench", "--plain", "--apps", "--everyday", "--sites"):
            options[word[2:]] = True
        elif word == "--large":
            options |= {"large": True, "cpus": 4, "mem": 8192}
        elif word in ("--volumes", "--pods", "--emulated", "--oldest", "--newest", "--one-thread", "--counting"):
            options[word[2:]] = True
        elif word in ("--dkms", "--secure-boot") and options["grub"]:
            options[word[2:]] = True
        elif word == "--cockpit":
            options |= {"cockpit": True, "systemd": True}
        elif word in ("--stock", "--grub"):
            options |= {"stock": True, "systemd": True, "ssi": False}
        elif word == "--no-ssi":
            options["ssi"] = False
        elif word == "--no-form":
            options["form"] = False
        elif word.isdecimal() and count is None and 1 <= int(word) <= 31:
            count = int(word)
        else:
            raise Usage(f"up N, 1 to 31, and its options; not {word}")
    if count is None:
        raise Usage("up N and its options")
    if options["plain"] and not options["bench"]:
        raise Usage("--plain needs --bench: ordinary programs know no plain links")
    if options["released"] and (options["bench"] or options["mixed"] or options["systemd"]):
        raise Usage("--released has programs for the newest kernel, without systemd; and none for measurements")
    if options["systemd"] and options["template"]:
        raise Usage("--systemd boots every node: there is no template of it")
    if options["stock"] and any(options[word] for word in ("checkers", "overlay", "mixed", "bench", "apps", "cockpit", "large")):
        raise Usage("--stock and --grub take no other options than --cpus and --mem, and --stock also --everyday, --volumes or --pods")
    if options["mixed"] and options["template"]:
        raise Usage("--mixed boots every node: there is a template of one kernel")
    cluster().up(count, options)


def verb_down(args):
    take(args, 0, "down")
    cluster().down()


def verb_status(args):
    take(args, 0, "status")
    cluster().status()


def verb_check(args):
    take(args, 0, "check")
    import check

    return check.check(cluster())


def verb_start(args):
    if len(args) not in (1, 2):
        raise Usage("start NODE [SERIES]")
    node_directory(args[0])
    cluster().start(node_number(args[0]), *args[1:])


def verb_reboot(args: list[str]) -> None:
    if len(args) not in (1, 2):
        raise Usage("reboot NODE [SERIES]")
    node_directory(args[0])
    import reboot

    reboot.reboot(cluster(), node_number(args[0]), *args[1:])


def on_node(method):
    """Makes a verb of a method of the cluster that takes a node."""

    def verb(args):
        (node,) = take(args, 1, f"{method} NODE")
        node_directory(node)
        getattr(cluster(), method)(node_number(node))

    return verb


def on_pair(method):
    """Makes a verb that sends a command for pairs of nodes to the switch."""

    def verb(args):
        if not args or len(args) % 2:
            raise Usage(f"{method} A B [A B ...]")
        for node in args:
            node_directory(node)
        for a, b in zip(args[::2], args[1::2]):
            cluster().switch(f"{method} {node_number(a)} {node_number(b)}")

    return verb


VERBS = {
    "up": verb_up,
    "down": verb_down,
    "exec": verb_exec,
    "login": verb_login,
    "push": verb_push,
    "console": verb_console,
    "kill": on_node("kill"),
    "start": verb_start,
    "reboot": verb_reboot,
    "freeze": on_node("freeze"),
    "thaw": on_node("thaw"),
    "cut": on_pair("cut"),
    "heal": on_pair("heal"),
    "status": verb_status,
    "check": verb_check,
}
