# SPDX-License-Identifier: MIT OR Apache-2.0

"""A cluster of VMs on this machine.

Everything about it is in one directory:

  cluster.json        the options of `up`, and the paths of kernels, initramfs and root image
  switch.pid, net/    the switch between the nodes: its control socket `ctl` and a socket for each node
  n0/                 the node from which a template is made, while that happens
  home/               /home of all nodes
  nK/                 node K: its disk, console.log, qemu.log, pid, qmp (QEMU's control socket), eP (its session ports),
                      kernel (the series it boots), programs (what is installed on it)

What nodes of `up --stock` change on their root disks is too large for that directory, and lies in the cache.
"""

import concurrent.futures
import faulthandler
import fcntl
import json
import os
import select
import shutil
import signal
import socket
import subprocess
import time

import accel
import channel
import crash
import grub
import numa
import patience
import qmp
import snapshot
import ssi
from failure import Failure

TOP = os.path.realpath(os.path.join(os.path.dirname(__file__), "../.."))
BUILD = os.path.join(TOP, "build")

BOOT_TIMEOUT_S = 150
"""Nodes boot in seconds, but several with the kernel's checkers on a busy host need longer."""
SYSTEMD_TIMEOUT_S = 400
"""Longest boot where systemd starts the agent, after many other units. `up --stock` starts it early."""
BOOT_ATTEMPTS = 3
"""Rarely, an emulated machine hangs in the first second of the stock kernel, before our module is loaded."""

START_TIMEOUT_S = 30
"""QEMU normally binds its sockets in much less time."""

CLOCK_SEEN_S = 1
CLOCK_OFF = 0.1
"""How long a node's clock is compared with the host's, and by which part of that time it may be wrong."""

LONG_S = 600
"""Booting and forming a cluster take less. After this time, Python prints where the program is."""

MKFS = ["mkfs.ext4", "-q", "-b", "4096", "-N", "16384", "-J", "size=8"]
"""Makes each node's disk for /var/lib/ssid, which survives a power cut and is as large as its memory. The rest is new at each boot."""

USER = 1000
"""The ordinary user of the nodes."""

LOGS_KEPT_S = 24 * 3600
"""Each run of a test has a new name for its cluster, so old logs would never be overwritten."""

CHECKERS = "slab_debug=FZPU page_poison=1 kfence.sample_interval=50 panic_on_warn=1 hung_task_panic=1"

SYSTEMD = "unum.systemd systemd.show_status=no systemd.getty_auto=no"
"""There is no udev, which would double the time of the boot. A login on the serial console would wait for it."""
STOCK = "unum.stock systemd.show_status=yes systemd.getty_auto=yes"
"""If a shutdown hangs, the console says what systemd waits for."""


def say(text):
    print(text, flush=True)


class Cluster:
    """The cluster whose directory is `state`; it may not exist yet."""

    def __init__(self, state):
        self.state = state
        self._config = None
        self._qemus = {}
        self.off_since = None

    # State

    @property
    def config(self):
        """The contents of cluster.json."""
        if self._config is None:
            try:
                with open(os.path.join(self.state, "cluster.json")) as file:
                    self._config = json.load(file)
            except FileNotFoundError:
                raise Failure(f"no cluster runs in {self.state}: vm/cluster up N starts one") from None
        return self._config

    @property
    def nodes(self):
        """The numbers of all nodes."""
        return range(1, self.config["nodes"] + 1)

    def path(self, node, *names):
        """A path in a node's directory."""
        return os.path.join(self.state, f"n{node}", *names)

    def root_disks(self):
        """The directory with what nodes of `up --stock` have changed on their root disks."""
        return os.path.join(accel.CACHE, f"disks-{os.path.basename(self.state)}")

    def pid(self, name):
        """The PID in a file of the directory, if that process still runs and belongs to this cluster."""
        try:
            with open(os.path.join(self.state, name)) as file:
                pid = int(file.read())
            with open(f"/proc/{pid}/cmdline", "rb") as file:
                return pid if os.fsencode(f"{self.state}/") in file.read() else None
        except (OSError, ValueError):
            return None

    def pids(self):
        """All processes that belong to the cluster."""
        names = ["switch.pid", *(f"{name}/pid" for name in os.listdir(self.state))]
        return [pid for name in names if (pid := self.pid(name))]

    def alive(self, node):
        """Whether a node's VM runs."""
        return self.pid(f"n{node}/pid") is not None

    def frozen(self, node):
        """Whether a node is frozen."""
        return not qmp.command(self.path(node, "qmp"), "query-status")["running"]

    def kernel(self, node):
        """The series of the kernel that a node boots."""
        try:
            with open(self.path(node, "kernel")) as file:
                return file.read()
        except FileNotFoundError:
            return self.usual_kernel()

    def usual_kernel(self):
        """The series that nodes boot unless they are told otherwise."""
        return list(self.config["linux"])[-1 if self.config["newest"] else 0]

    def set_kernel(self, node, series):
        """Selects the kernel that a node boots next time."""
        if self.config["grub"]:
            raise Failure("GRUB chooses the kernel of these nodes")
        if series not in self.config["linux"]:
            raise Failure(
                f"these nodes have no kernel of the series {series}, only {' and '.join(self.config['linux'])}; "
                "`vm/cluster up --mixed` starts nodes with all those of vm/release"
            )
        with open(self.path(node, "kernel"), "w") as file:
            file.write(series)

    def modules(self, node):
        """The directory of the modules for a node's kernel."""
        series = self.kernel(node)
        programs = self.config["programs"]
        return ssi.first_modules(programs) if series == next(iter(self.config["linux"])) else os.path.join(programs, series)

    def is_copy(self, node):
        """Whether a node starts as a copy of the template, which runs the usual kernel."""
        return bool(node and self.config["template"]) and self.kernel(node) == self.usual_kernel()

    # Start and end of the cluster

    def up(self, count, options):
        """Starts the switch and all nodes."""
        os.makedirs(os.path.dirname(self.state), exist_ok=True)
        with open(f"{self.state}.lock", "w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise Failure(f"the cluster in {self.state} is being started already") from None
            self.up_alone(count, options)

    def up_alone(self, count, options):
        """Like up(), for a caller that holds the lock."""
        began = time.monotonic()
        if os.path.exists(self.state):
            if os.path.exists(os.path.join(self.state, "cluster.json")):
                raise Failure(f"a cluster runs in {self.state} already: vm/cluster down ends it")
            # An `up` that failed has left this.
            self.down()
        for program in ("agent", "switch"):
            if not os.path.exists(os.path.join(BUILD, program)):
                raise Failure(f"build/{program} is not built: run make vm")
        line = [os.path.join(TOP, "vm/image"), os.path.join(BUILD, "agent")]
        kinds = "systemd", "stock", "apps", "cockpit", "everyday", "large", "volumes", "pods", "sites", "mixed"
        line += [f"--{word}" for word in kinds if options[word] and not options["grub"]]
        line += ["--mixed"] if options["oldest"] or options["newest"] else []
        images = subprocess.run(line, stdout=subprocess.PIPE, check=False)
        if images.returncode != 0:
            raise Failure("the VM image cannot be made: see the lines above")
        # Not earlier, because making the first image takes long.
        faulthandler.dump_traceback_later(LONG_S, repeat=True)
        qemu, initramfs, root, *kernels = images.stdout.decode().split()
        kernels = {path.rpartition("linux-")[2]: path for path in kernels}
        programs = os.path.join(BUILD, "bench") if options["bench"] else BUILD
        if options["released"]:
            programs = self.released(options["released"])
        with_ssi = options["ssi"] and (options["released"] is not None or ssi.is_built(programs))
        if options["ssi"] and not with_ssi:
            say(f"note: {programs} lacks the module, ssid or ssictl (make all): the nodes only boot")

        os.makedirs(os.path.join(self.state, "net"), mode=0o700)
        # A cluster that ran when this machine went down has left them.
        shutil.rmtree(self.root_disks(), ignore_errors=True)
        home = os.path.join(self.state, "home/user")
        os.makedirs(home)
        os.chown(home, USER, USER)
        self._config = {
            **options,
            "nodes": count,
            "ssi": with_ssi,
            "programs": programs,
            "qemu": qemu,
            "linux": kernels,
            "initramfs": initramfs,
            "root": root,
            "accel": accel.TCG if options["emulated"] else accel.choose(qemu, next(iter(kernels.values())), initramfs),
        }
        if options["counting"]:
            self._config |= {"accel": accel.COUNTING, "one-thread": True}
        has_snapshots = options["stock"] and not options["grub"]
        try:
            if options["grub"]:
                grub.make_disks(self.state, self.root_disks(), count, dkms=options["dkms"], secure_boot=options["secure-boot"])
            self.start_switch(count)
            if options["template"]:
                self._config["template"] = self.template()
            for node in self.nodes:
                os.mkdir(self.path(node))
                if options["mixed"] or options["oldest"]:
                    self.set_kernel(node, list(kernels)[0 if node == 1 else -1])
                if not has_snapshots:
                    self.power_on(node)
            with open(os.path.join(self.state, "cluster.json"), "w") as file:
                json.dump(self._config, file, indent=2)
            self.on_all((lambda node: snapshot.start(self, node)) if has_snapshots else self.boot)
            say(f"{count} nodes booted in {time.monotonic() - began:.1f} s")
            if with_ssi:
                self.on_all(lambda node: ssi.start_ssi(self, node))
                if options["form"]:
                    ssi.form(self)
                ssi.wait_until_ready(self)
                say(f"the cluster is up after {time.monotonic() - began:.1f} s")
        except BaseException:
            # Half a cluster would be of no use. Its logs are kept.
            self.down()
            raise

    @staticmethod
    def released(commit):
        """The directory with the programs of an earlier release."""
        line = [os.path.join(TOP, "vm/released"), commit]
        built = subprocess.run(line, stdout=subprocess.PIPE, check=False)
        if built.returncode != 0:
            raise Failure(f"the release {commit} cannot be built: see the lines above")
        return built.stdout.decode().strip()

    def on_all(self, action):
        """Does something on all nodes at the same time. If it fails on one, the VMs of all are killed."""
        with concurrent.futures.ThreadPoolExecutor(len(self.nodes)) as pool:
            try:
                for result in concurrent.futures.as_completed([pool.submit(action, node) for node in self.nodes]):
                    result.result()
            except BaseException:
                # Otherwise the other threads would continue to wait for their nodes.
                self.end(self.pids())
                raise

    def start_switch(self, count):
        net = os.path.join(self.state, "net")
        with open(os.path.join(self.state, "switch.log"), "wb") as log:
            process = subprocess.Popen(
                [os.path.join(BUILD, "switch"), net, str(count)],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )
        self.write_pid("switch.pid", process)
        while not os.path.exists(os.path.join(net, f"n{count}")):
            if process.poll() is not None:
                raise Failure(f"the switch did not start: {self.tail('switch.log')}")
            time.sleep(0.005)

    def write_pid(self, name, process):
        with open(os.path.join(self.state, name), "w") as file:
            file.write(f"{process.pid}\n")

    def tail(self, name):
        """The last lines of a log."""
        with open(os.path.join(self.state, name), errors="replace") as file:
            return "\n".join(file.read().split("\n")[-15:])

    def qemu(self, node):
        """The command line of a node's VM. Node 0 is the template, which uses node 1's socket of the switch."""
        config = self.config
        name = 0 if self.is_copy(node) else node
        # On a busy host, the test of the timer at the boot fails, and the kernel panics. Under KVM it leaves that out by itself.
        append = f"console=ttyS0 loglevel=5 panic=-1 no_timer_check unum.node={name}" + accel.clock(config["accel"])
        if config["large"]:
            # QEMU does not emulate the flag by which a server says that its sockets have one clock. The HPET is much slower.
            append += " tsc=reliable"
        if config["checkers"]:
            append += " " + CHECKERS
        if config["systemd"]:
            append += " " + SYSTEMD
        if config["stock"]:
            append += " " + STOCK
            root = f"file={self.root_disks()}/n{node},format={'raw' if config['grub'] else 'qcow2'},cache=unsafe"
        else:
            # QEMU keeps the node's changes in a temporary file.
            root = f"file={config['root']},format=raw,snapshot=on,file.locking=off"
        if config["overlay"]:
            append += " unum.overlay"
        *accelerator, processor = accel.with_threads(config["accel"], config["one-thread"])
        if config["mixed"] and node != 2:
            processor += ",-pku"
        kernel = ["-kernel", config["linux"][self.kernel(node)], "-initrd", config["initramfs"], "-append", append]
        cpus = numa.options(config["cpus"], config["mem"]) if config["large"] else ["-smp", str(config["cpus"])]
        line = [
            config["qemu"], "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
            "-machine", "q35", *accelerator, processor, *cpus, "-m", str(config["mem"]),
            *(grub.options(self.root_disks(), secure_boot=config["secure-boot"]) if config["grub"] else kernel),
            "-chardev", f"file,id=console,path={self.path(node, 'console.log')},append=on",
            "-serial", "chardev:console",
            "-qmp", f"unix:{self.path(node, 'qmp')},server=on,wait=off",
            "-drive", f"{root},if=none,id=root",
            "-device", "virtio-blk-pci,drive=root",
            "-drive", f"file={self.path(node, 'disk')},if=none,id=disk,format=raw",
            "-device", "virtio-blk-pci,drive=disk",
            "-drive", f"file={self.path(node, 'programs')},if=none,id=programs,format=raw,readonly=on",
            "-device", "virtio-blk-pci,drive=programs",
            "-fsdev", f"local,id=home,path={self.state}/home,security_model=passthrough,multidevs=remap",
            "-device", "virtio-9p-pci,fsdev=home,mount_tag=home",
            "-netdev", f"stream,id=net,server=off,addr.type=unix,addr.path={self.state}/net/n{node or 1}",
            "-device", f"virtio-net-pci,netdev=net,romfile=,mac=52:54:00:00:00:{name:02x}",
            # Tells a copy of the template that it is a copy, because its random numbers must differ.
            "-device", "vmgenid,guid=auto",
            # With an eventfd for each queue, QEMU would poll 64 more descriptors at each tick of the node's timer.
            "-device", "virtio-serial-pci,id=ports,max_ports=31,ioeventfd=off",
        ]
        for port in range(channel.PORTS):
            line += [
                "-chardev", f"socket,id=e{port},path={self.path(node, f'e{port}')},server=on,wait=off",
                "-device", f"virtserialport,bus=ports.0,nr={port + 1},chardev=e{port},name=ssi.exec.{port}",
            ]
        if self.is_copy(node):
            line += snapshot.incoming(config["template"])
        return line

    def description(self, node: int) -> list[str]:
        """All that a saved VM must have in common with a node that starts from it."""
        return [*self.qemu(node), *MKFS, str(ssi.PROGRAMS_BYTES + self.config["disk"])]

    def template(self):
        """The path of the saved memory of a booted VM, from which nodes start. It is made on first use."""
        path = snapshot.place(self, "template", self.description(0))
        with open(os.path.join(accel.CACHE, "template.lock"), "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not os.path.exists(path):
                say("booting a template")
                os.mkdir(self.path(0))
                self.power_on(0)
                self.boot(0)
                snapshot.write_memory(self.path(0, "qmp"), f"{path}.part")
                self.end([self.pid("n0/pid")])
                shutil.rmtree(self.path(0))
                os.rename(f"{path}.part", path)
        return path

    def power_on(self, node, *options: str):
        """Starts a node's VM and waits until QEMU answers. The kernel in it has not booted yet."""
        disk, root = self.path(node, "disk"), f"{self.root_disks()}/n{node}"
        makers = {disk: [*MKFS, disk, f"{self.config['disk'] or self.config['mem']}M"]}
        if self.config["stock"]:
            os.makedirs(self.root_disks(), exist_ok=True)
            makers[root] = ["qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", self.config["root"], root]
        for path, line in makers.items():
            if not os.path.exists(path):
                done = subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
                if done.returncode != 0:
                    raise Failure(f"no disk for n{node}: {done.stderr.strip()}")
        ssi.pack(self, node)
        with open(self.path(node, "qemu.log"), "ab") as log:
            process = subprocess.Popen(
                [*self.qemu(node), *options], stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self.write_pid(f"n{node}/pid", process)
        if int(self.config["cpus"]) > 1 and self.config["accel"] != accel.KVM:
            # A CPU often wakes a thread while it holds a spinlock. If that preempted it, the other CPUs would spin.
            os.sched_setscheduler(process.pid, os.SCHED_BATCH, os.sched_param(0))
        self._qemus[node] = process
        # The sockets of an earlier VM may still exist. QEMU binds the last one before it continues.
        deadline = time.monotonic() + START_TIMEOUT_S
        while not self.answers(self.path(node, f"e{channel.PORTS - 1}")):
            if time.monotonic() > deadline:
                raise Failure(f"n{node}: QEMU does not answer: {self.tail(f'n{node}/qemu.log')}")
            if process.poll() is not None:
                raise Failure(f"n{node}: QEMU did not start: {self.tail(f'n{node}/qemu.log')}")
            time.sleep(0.01)

    @staticmethod
    def answers(path):
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            return probe.connect_ex(path) == 0

    def boot(self, node):
        """Like boot_or_crash(), but starts the node once more if QEMU crashes."""
        try:
            self.boot_or_crash(node)
        except crash.Crashed as error:
            # The test runner shows lines that begin like this.
            say(f"booting again: {error}")
            self.power_on(node)
            self.boot_or_crash(node)

    def boot_or_crash(self, node):
        """Waits until a running node is usable, and starts it again if it hangs.

        The module is loaded only after this.
        """
        for attempt in range(1, BOOT_ATTEMPTS + 1):
            began = time.monotonic()
            try:
                self.wait_for_agent(node)
                if node and self.config["ssi"]:
                    ssi.install(self, node)
                return
            except channel.Silent as error:
                self.note_registers(node)
                if attempt == BOOT_ATTEMPTS:
                    raise Failure(f"n{node} does not boot: {self.tail(f'n{node}/console.log')}") from None
                took = time.monotonic() - began
                say(f"{error} after {took:.0f} s (see {self.path(node)}): power off, power on")
                self.kill(node)
                self.power_on(node)

    def wait_for_agent(self, node):
        """Waits for the agent. Gives a copy of the template the name and address of its node."""
        late = self.config["systemd"] and not self.config["stock"]
        command, timeout = ["true"], SYSTEMD_TIMEOUT_S if late else BOOT_TIMEOUT_S
        if self.config["secure-boot"]:
            self.wait_for_linux(node)
        if self.is_copy(node):
            snapshot.resume(self.path(node, "qmp"))
            self.outlast_uptime(node)
            command = ["/usr/lib/unum/boot", str(node)]
        try:
            status, _, said = channel.capture(self.path(node), command, timeout=patience.stretched(timeout))
        except channel.Gone as error:
            if name := crash.signal_of(self._qemus[node], self.path(node, "console.log")):
                said = self.tail(f"n{node}/qemu.log").strip().rpartition("\n")[2]
                raise crash.Crashed(f"QEMU of n{node} died of {name}: {said}") from None
            raise Failure(f"{error} while it booted: {self.tail(f'n{node}/console.log')}") from None
        if status:
            raise Failure(f"n{node}: {said}")
        if not self.is_copy(node):
            self.set_clock(node)

    def outlast_uptime(self, node: int) -> None:
        """Holds a copy of the template, whose boot would seem to have begun before a single server went off."""
        if self.off_since is not None and len(self.nodes) == 1:
            _, uptime, _ = self.uptime(self.path(node))
            self.freeze(node)
            time.sleep(max(0, self.off_since + uptime + 1 - time.monotonic()))
            self.thaw(node)

    def wait_for_linux(self, node: int) -> None:
        """Waits until systemd writes to the console. OVMF opens the ports of the agent, and would swallow a request."""
        deadline, said = time.monotonic() + patience.stretched(BOOT_TIMEOUT_S), b""
        with open(self.path(node, "console.log"), "ab+") as console:
            while b"systemd[1]" not in said and self.alive(node) and time.monotonic() < deadline:
                time.sleep(1)
                said += console.read()

    def set_clock(self, node):
        """Sets the clock of a node that booted by itself. Raises Silent if that clock runs at a wrong speed.

        At boot, the kernel measures the frequency of the TSC. On a busy host the result may be wrong by a factor. Then
        the kernel rejects all later measurements, because they differ from the first.
        """
        path = self.path(node)
        first = self.uptime(path)
        deadline = time.monotonic() + CLOCK_SEEN_S
        status, _, said = channel.capture(path, ["/usr/lib/unum/agent", "clock"], timeout=patience.stretched(START_TIMEOUT_S))
        if status:
            raise Failure(f"n{node}: its clock cannot be set: {said}")
        if self.config["counting"]:
            return
        time.sleep(max(0, deadline - time.monotonic()))
        last = self.uptime(path)
        least, most = last[0] - first[2], last[2] - first[0]
        if not least * (1 - CLOCK_OFF) <= last[1] - first[1] <= most * (1 + CLOCK_OFF):
            raise channel.Silent(f"n{node} counts {last[1] - first[1]:.1f} s in {least:.1f} to {most:.1f} s")

    @staticmethod
    def uptime(path):
        """A node's uptime by its own clock, between the host's times before and after the question."""
        before = time.monotonic()
        _, text, _ = channel.capture(path, ["cat", "/proc/uptime"], timeout=patience.stretched(START_TIMEOUT_S))
        return before, float(text.split()[0]), time.monotonic()

    def note_registers(self, node):
        """Writes the registers of a node that does not answer to a file, to show where it hangs."""
        try:
            said = qmp.command(self.path(node, "qmp"), "human-monitor-command", **{"command-line": "info registers -a"})
        except Failure:
            return
        with open(self.path(node, "registers.log"), "a") as file:
            file.write(said)

    def down(self):
        """Ends all processes. The logs are kept for some time."""
        if not os.path.isdir(self.state):
            return
        self.end(self.pids())
        shutil.rmtree(self.root_disks(), ignore_errors=True)
        last = f"{self.state}.last"
        base = os.path.dirname(last)
        for name in os.listdir(base):
            path = os.path.join(base, name)
            if path == last or name.endswith(".last") and time.time() - os.path.getmtime(path) > LOGS_KEPT_S:
                shutil.rmtree(path, ignore_errors=True)
        os.rename(self.state, last)
        os.utime(last)
        say(f"logs: {last}")

    @staticmethod
    def end(pids):
        """Kills processes and waits until they are gone."""
        waiting = []
        for pid in pids:
            try:
                waiting.append(os.pidfd_open(pid))
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        for descriptor in waiting:
            select.select([descriptor], [], [], 10)
            os.close(descriptor)
        # Reaps those that are our own children.
        try:
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        except ChildProcessError:
            pass

    # Single nodes

    def kill(self, node):
        """Ends a node's VM, like a power cut."""
        pid = self.pid(f"n{node}/pid")
        if pid is None:
            raise Failure(f"n{node} does not run")
        self.end([pid])

    def start(self, node, series=None):
        """Boots a node whose VM does not run, with its previous kernel or one of another series."""
        if self.alive(node):
            raise Failure(f"n{node} runs already")
        if series:
            self.set_kernel(node, series)
        faulthandler.dump_traceback_later(LONG_S, repeat=True)
        self.off_since = time.monotonic()
        self.power_on(node)
        self.boot(node)
        if self.config["ssi"]:
            ssi.start_ssi(self, node)
            ssi.wait_until_ready(self, node)

    def freeze(self, node):
        """Stops a node's processors."""
        qmp.command(self.path(node, "qmp"), "stop")

    def thaw(self, node):
        """Lets a node's processors continue."""
        qmp.command(self.path(node, "qmp"), "cont")

    # The whole cluster

    def switch(self, line):
        """Sends a command to the switch; returns its answer."""
        with socket.socket(socket.AF_UNIX) as link:
            link.settimeout(10)
            try:
                link.connect(os.path.join(self.state, "net/ctl"))
                link.sendall(line.encode() + b"\n")
                answer = link.makefile().read()
            except OSError as error:
                raise Failure(f"the switch does not answer: {error}: vm/cluster down, then up") from None
        if line != "show" and answer != "ok\n":
            raise Failure(answer.strip())
        return answer

    def status(self):
        """Prints the state of the nodes and the traffic between them."""
        for node in self.nodes:
            if not self.alive(node):
                say(f"n{node} off")
            else:
                say(f"n{node} {'frozen' if self.frozen(node) else 'runs'} pid {self.pid(f'n{node}/pid')}")
        for line in self.switch("show").splitlines():
            a, b, frames, size, cut, lost = line.split()
            say(f"n{a} -> n{b} {frames} frames {size} bytes {cut} cut {lost} lost")
