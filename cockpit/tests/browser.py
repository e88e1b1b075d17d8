# SPDX-License-Identifier: MIT OR Apache-2.0

"""Uses the page in Chromium as people would, and saves screenshots in build/cockpit/. A step that fails stops no other
as long as the page is there."""

import contextlib
import json
import re
import shutil
import sys
import traceback

import machines
from machines import PASSWORD, TOP, sh, vm
from playwright.sync_api import expect, sync_playwright

SHOTS = TOP / "build/cockpit"
# The machines may be emulated, on a busy host.
WAIT_MS = 150_000
MARKUP = "<img src=x>"
JOBS = ["analyse", "render", MARKUP]
pids = {}


class Visit:
    """A browser tab with Cockpit, which has the page in a frame."""

    def __init__(self, browser, url):
        self.url = url
        self.errors = []
        self.tab = browser.new_page(viewport={"width": 1400, "height": 900}, locale="en-GB", reduced_motion="reduce")
        self.tab.set_default_timeout(WAIT_MS)
        self.tab.on("pageerror", lambda error: "/unum/" in error.stack and self.errors.append(error.stack))
        self.tab.on("console", lambda m: m.type == "error" and "/unum/" in m.location["url"] and self.errors.append(m.text))
        self.page = self.tab.frame_locator("iframe[name$='/unum']")
        self.find = self.page.locator
        self.dialog = self.find("dialog")

    def log_in(self, user):
        # Cockpit drops a login whose browser does not connect soon, and an emulated machine can be too slow for that.
        for _ in range(3):
            self.tab.context.clear_cookies()
            self.tab.goto(f"{self.url}/unum")
            self.tab.fill("#login-user-input", user)
            self.tab.fill("#login-password-input", PASSWORD)
            self.tab.click("#login-button")
            with contextlib.suppress(AssertionError):
                expect(self.tab.get_by_role("link", name="Overview")).to_be_visible()
                break
        expect(self.find("#programs tr").first).to_be_visible()

    def gain_access(self):
        """Cockpit remembers this at the user's next login."""
        expect(self.find("#limited")).to_be_visible()
        self.tab.get_by_role("button", name="Limited access").click()
        self.tab.locator("input[type=password]").fill(PASSWORD)
        self.tab.get_by_role("button", name="Authenticate").click()
        expect(self.find("#log")).to_be_visible()

    def button(self, name):
        return self.page.get_by_role("button", name=name, exact=True)

    def tab_to(self, name, key="Tab"):
        """Reaches a button with the keyboard alone."""
        for _ in range(30):
            if self.button(name).evaluate("button => button.matches(':focus-visible')"):
                return
            self.tab.keyboard.press(key)
        raise AssertionError(f"{key} does not lead to {name}")

    def sees_on(self, node, name):
        """Both the page and the kernel of the node must say that the program runs there."""
        row = self.find(f"#process-{pids[name]}")
        expect(row.locator("th")).to_have_text(name)
        expect(row.locator("td").nth(1)).to_have_text(node)
        machines.prove_runs(node, pids[name])

    def shoot(self, name):
        expect(self.find("img, b")).to_have_count(0)
        for style, colour in (("dark", "rgb(41, 41, 41)"), ("light", "rgb(255, 255, 255)")):
            self.tab.emulate_media(color_scheme=style)
            expect(self.find("main")).to_have_css("background-color", colour)
            self.tab.screenshot(path=SHOTS / f"{name}-{style}.png", animations="disabled")


def cordoned():
    return [node["name"] for node in json.loads(sh("n1", "ssictl node ls -o json")) if node["cordoned"]]


def user_cannot_drain(v):
    v.log_in("user")
    expect(v.find("#nodes tr")).to_have_count(3)
    expect(v.find("#nodes button")).to_have_count(0)
    expect(v.find("#limited")).to_be_visible()
    expect(v.find("#log")).to_be_hidden()
    # It must be ssid that refuses, and not only the page.
    said = v.find("main").evaluate("""() => import(new URL("ssid.js", location))
        .then(ssid => ssid.call("Drain", { node: "n2" })).then(() => "drained", error => error.message)""")
    assert "only root and members" in said, said
    assert cordoned() == []


def user_moves_by_keyboard(v):
    keys, move = v.tab.keyboard, f"Move simulate ({pids['simulate']})"
    v.find("#search").focus()
    keys.type("simul")
    expect(v.find("#programs tr")).to_have_count(1)
    v.tab_to(move)
    keys.press("Enter")
    expect(v.dialog).to_contain_text("It can move to n1")
    keys.press("ArrowDown")
    expect(v.dialog).to_contain_text("It can move to n2")
    v.tab_to("Move")
    keys.press("Enter")
    expect(v.dialog).to_contain_text("It runs on n2 now")
    keys.press("Escape")
    v.sees_on("n2", "simulate")
    expect(v.button(move)).to_be_focused()


def administrative_access(v):
    v.log_in("alice")
    expect(v.find("#nodes tr")).to_have_count(3)
    expect(v.find("#nodes button")).to_have_count(0)
    v.gain_access()
    expect(v.button("Drain n2")).to_be_visible()
    expect(v.find("#node-2")).to_contain_text(sh("n2", "uname -r"))
    expect(v.find("#node-2")).to_contain_text("of 2 CPUs")
    expect(v.find("#node-2 path")).to_have_attribute("d", re.compile("zM"))


def login_is_no_program(v):
    v.button("Drain n1").click()
    expect(v.dialog).to_contain_text("Dry run:")
    assert "0 would move, 0 would stay" in v.dialog.inner_text(), sh("n1", "ps -N --ppid 2 -o pid,ppid,user,comm,unit")
    v.button("Close").click()


def drain(v):
    v.button("Drain n2").click()
    expect(v.dialog).to_contain_text("Dry run: 4 would move, 0 would stay")
    expect(v.dialog.locator("tr", has_text=MARKUP).locator("td").nth(1)).to_have_text("user")
    v.shoot("dry-run")
    assert cordoned() == []
    machines.prove_runs("n2", pids["render"])
    v.dialog.get_by_role("button", name="Drain").click()
    expect(v.dialog).to_contain_text("n2 is empty")
    v.shoot("drain")
    told = {name: v.dialog.locator("tr", has_text=str(pids[name])).locator(".badge").inner_text() for name in JOBS}
    v.button("Close").click()
    for name, text in told.items():
        assert text in ("moved to n1", "moved to n3"), told
        v.sees_on(text[-2:], name)
    expect(v.find("#node-2")).to_contain_text("cordoned")
    expect(v.find("#events")).to_contain_text(f"pid: {pids['render']}")
    # A program that ends must leave the list.
    sh(told[MARKUP][-2:], f"kill {pids[MARKUP]}")
    expect(v.find(f"#process-{pids[MARKUP]}")).to_have_count(0)
    v.shoot("page")
    v.find("#log").scroll_into_view_if_needed()
    v.shoot("events")


def bring_back(v):
    v.button("Uncordon n2").click()
    v.button("Uncordon").click()
    expect(v.dialog).to_contain_text("came back to n2.")
    v.button("Close").click()
    v.find("#search").fill("analy")
    v.sees_on("n2", "analyse")
    v.find("#search").clear()
    assert cordoned() == []


def reboot_dry_run(v):
    v.button("Rolling reboot").click()
    expect(v.dialog).to_contain_text("Dry run:")
    v.dialog.get_by_label("Only nodes that need").uncheck()
    expect(v.dialog.get_by_role("button", name="Start")).to_be_visible()
    expect(v.dialog.locator("tbody th")).to_have_text(["n2", "n3", "n1"])
    v.shoot("reboot")
    v.button("Close").click()
    assert json.loads(sh("n1", "ssictl cluster reboot status -o json"))["state"] == "none"


def silent_node(v):
    expect(v.find("#node-3 .badge").first).to_have_text("up")
    vm("freeze", "n3")
    try:
        expect(v.find("#node-3")).to_contain_text("does not answer")
        expect(v.find("#node-3")).not_to_contain_text("CPUs")
        expect(v.find("#health")).to_have_text("degraded")
        v.shoot("silent")
    finally:
        vm("thaw", "n3")
    expect(v.find("#node-3 .badge").first).to_have_text("up")


def large_cluster(v):
    """The page gets the socket of generated.py, on which nobody listens at first."""
    source = (TOP / "cockpit/page/ssid.js").read_text().replace("/run/ssid/io.unum.Cluster", "/run/generated")
    v.tab.route("**/unum/ssid.js", lambda route: route.fulfill(body=source, content_type="text/javascript"))
    v.find("main").evaluate("() => { setTimeout(() => location.reload()) }")
    expect(v.find("#problems")).to_have_text("ssid does not answer on this machine.")
    vm("push", "n1", TOP / "cockpit/tests/generated.py", "/run/")
    sh("n1", "echo '<b>eve:x:1002:1002::/:/bin/false' >>/etc/passwd; systemd-run python3 /run/generated.py /run/generated")
    expect(v.find("#nodes tr")).to_have_count(31)
    expect(v.find("#range")).to_have_text("1–20 of 5000")
    expect(v.find("#problems")).to_be_empty()
    expect(v.find("#node-4")).to_contain_text("needs a reboot")
    expect(v.find("#node-5")).to_contain_text("do not reboot")
    v.shoot("large")
    v.button("Next page").click()
    expect(v.find("#range")).to_have_text("21–40 of 5000")
    v.find("#where").select_option(label="n31")
    expect(v.find("#range")).to_have_text("1–20 of 161")
    v.find("#search").fill("größe-4990")
    expect(v.find("#programs th")).to_have_text(["größe-4990\\u{202e}"])
    v.button("Drain n2").click()
    expect(v.dialog).to_contain_text("4999 would move, 1 would stay")
    expect(v.dialog.locator("tbody tr").first).to_contain_text("<b>evewould stay <b>traced")
    assert v.find("*").count() < 4000
    v.button("Drain anyway").click()
    expect(v.dialog.locator("progress")).to_have_attribute("value", "0.5")
    v.shoot("large-drain")
    v.button("Stop and uncordon").click()
    expect(v.dialog).to_contain_text("not ready for a reboot")
    v.button("Close").click()
    v.button("Rolling reboot").click()
    v.button("Start").click()
    expect(v.find("#reboot")).to_contain_text("draining")
    v.shoot("large-reboot")
    v.button("Cancel").click()
    v.button("Cancel the reboot").click()
    expect(v.find("#reboot")).to_contain_text("cancelled")


def user_sees_his_own(v):
    """Of the programs of `user`, one has a device that cannot be parked. Each user has a suspended program, too."""
    sh("n1", "mknod -m 622 /dev/nvidia9 c 1 11")
    pids.update({name: machines.start("n1", name) for name in (MARKUP, "paused")}, gpu=machines.start("n1", "gpu", "user", "3>/dev/nvidia9"))
    pids.update({name: machines.start("n1", name, "alice") for name in ("hers", "secret")})
    sh("n1", f"ssictl suspend {pids['paused']}; ssictl suspend {pids['secret']}")
    v.log_in("user")
    expect(v.page.get_by_role("heading", level=1)).to_have_text("This server")
    expect(v.find("#kernel")).to_contain_text(sh("n1", "uname -r"))
    expect(v.find(f"#process-{pids[MARKUP]}")).to_contain_text(re.compile(f"{MARKUP}{pids[MARKUP]}user[1-9][0-9]? MiB"))
    expect(v.find(f"#process-{pids['hers']}")).to_have_count(0)
    expect(v.find("#images th")).to_have_text(["paused"])
    expect(v.find("#reboot-server")).to_be_hidden()
    expect(v.find("#problems")).to_be_empty()
    for name, verdict in ((MARKUP, "It would survive"), ("gpu", re.compile("would not survive.*/dev/nvidia9"))):
        v.button(f"Check whether {pids[name]} would survive").click()
        expect(v.dialog).to_contain_text(verdict)
        v.button("Close").click()


def user_resumes(v):
    v.button(f"Resume paused ({pids['paused']})").click()
    expect(v.dialog).to_contain_text("It runs again")
    v.button("Close").click()
    machines.prove_runs("n1", pids["paused"])
    expect(v.find(f"#process-{pids['paused']}")).to_be_visible()
    expect(v.find("#stored")).to_be_hidden()


def administrator_sees_all(v):
    v.log_in("alice")
    v.gain_access()
    sh("n1", f"kill {pids['gpu']}")
    v.button("Refresh").click()
    expect(v.find(f"#process-{pids['gpu']}")).to_have_count(0)
    expect(v.find(f"#process-{pids[MARKUP]}")).to_be_visible()
    v.shoot("server")
    v.find("#search").fill("alice")
    expect(v.find(f"#process-{pids[MARKUP]}")).to_have_count(0)
    expect(v.find(f"#process-{pids['hers']}")).to_be_visible()


def new_harm_stops_reboot(v):
    v.button("Check and reboot").click()
    expect(v.dialog).to_contain_text("Dry run: nothing would be lost")
    pids["gpu"] = machines.start("n1", "gpu", "user", "3>/dev/nvidia9")
    v.button("Reboot now").click()
    expect(v.dialog).to_contain_text("nothing has happened")
    machines.prove_runs("n1", pids["gpu"])


def server_reboots(v):
    v.button("Check again").click()
    expect(v.dialog).to_contain_text("Dry run: the reboot would do harm")
    expect(v.dialog.locator("tbody tr")).to_have_text([re.compile(f"^user2would end {pids['gpu']} .*nvidia9"), "alice1"])
    v.shoot("server-dry-run")
    machines.hold_shutdown()
    v.button("Reboot anyway").click()
    expect(v.dialog).to_contain_text("The machine is rebooting")
    expect(v.dialog).to_contain_text("Images on the disk: 3,")
    expect(v.dialog.locator("progress")).to_have_js_property("position", 1)
    expect(v.find("#images tr", has_text=MARKUP)).to_contain_text("userparked")
    v.shoot("server-reboot")
    machines.finish_reboot()
    sh("n1", "systemctl start ssid-resume")
    v.log_in("alice")
    expect(v.find("#last-boot tbody tr", has_text="ended")).to_have_text(re.compile(f"^user2ended {pids['gpu']} "))
    machines.prove_runs("n1", pids[MARKUP])
    v.shoot("server-after")


def founds_cluster(v):
    # The udev of the full disk image renames the interface before the boot has given it an address.
    sh("n1", "cd /sys/class/net; ip link set e* up; ip address replace 10.77.0.1/24 dev e*")
    sh("n1", "ssictl cluster init --addr 10.77.0.1")
    expect(v.page.get_by_role("heading", level=1)).to_have_text("Cluster")
    expect(v.find("#node-1")).to_be_visible()
    expect(v.find("#reboot-server")).to_be_hidden()
    expect(v.find("#shared")).to_be_hidden()


def volume(v):
    vm("push", "n1", TOP / "build/ssi-volume", "/usr/libexec/")
    vm("push", "n1", TOP / "daemon/ssid-volume@.service", "/etc/systemd/system/")
    sh("n1", "chmod +x /usr/libexec/ssi-volume; mkdir /srv/data; ssictl volume create data --mount /srv/data")
    expect(v.find("#volumes tr")).to_have_text([re.compile("^data/srv/dataokn1n1 up-to-date[0-9]+ % of [0-9.]+ GiB$")])
    v.shoot("volume")


ALONE = [user_sees_his_own, user_resumes, administrator_sees_all, new_harm_stops_reboot, server_reboots, founds_cluster, volume]
STEPS = [user_cannot_drain, user_moves_by_keyboard, administrative_access, login_is_no_program, drain, bring_back,
         reboot_dry_run, silent_node, large_cluster]


def passes(step, v):
    try:
        step(v)
        assert not v.errors, v.errors
        print("ok", step.__name__)
        return True
    except Exception:
        print("FAILED", step.__name__, traceback.format_exc(limit=3)[:3000], v.errors)
        v.errors.clear()
        v.tab.screenshot(path=SHOTS / f"failed-{step.__name__}.png")
        v.tab.keyboard.press("Escape")
        if not v.find("#programs").is_visible():
            sys.exit("the page is not there:\n" + sh("n1", "journalctl --no-pager -n 40"))
        return False


def main():
    nodes = re.findall(r"^(n\d+) runs", vm("status"), re.MULTILINE)
    steps = [globals()[name] for name in sys.argv[1:]] or (STEPS if len(nodes) > 1 else ALONE)
    for shot in SHOTS.glob("failed-*"):
        shot.unlink()
    expect.set_options(timeout=WAIT_MS)
    machines.prepare(nodes)
    if len(nodes) > 1:
        pids.update({name: machines.start("n2", name) for name in JOBS if drain in steps}, simulate=machines.start("n3", "simulate"))
    with sync_playwright() as playwright:
        # No name resolves, so the browser reaches nothing but the relay.
        flags = ["--disable-gpu", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        visit = Visit(browser, machines.relay())
        failed = [step.__name__ for step in steps if not passes(step, visit)]
    if failed:
        sys.exit(f"failed: {failed}; screenshots are in {SHOTS}")


if __name__ == "__main__":
    main()
