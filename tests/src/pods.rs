// SPDX-License-Identifier: MIT OR Apache-2.0

//! Deployments and Services, with podman and haproxy on installed machines.

mod manifests;
mod meaning;
mod shop;
mod traffic;

use anyhow::Result;

use crate::harness::cluster::{Cluster, Kind, N1, N2, N3, Node};
use crate::harness::script;
use crate::harness::suite::{Leg, Test};
use crate::install::installed::setup;

const MANIFESTS: [(&str, &str); 3] = [
    (
        "/web.yaml",
        include_str!("../../fuzz/corpus/manifest/web.yaml"),
    ),
    (
        "/rich.yaml",
        include_str!("../../fuzz/corpus/manifest/rich.yaml"),
    ),
    (
        "/shop.yaml",
        include_str!("../../fuzz/corpus/manifest/shop.yaml"),
    ),
];

/// `deployment NAME NODE POD-SPEC` and `service NAME APP SPEC` print manifests.
/// `outside` runs a command as another machine of the network. Only n3 has that, and it cannot reach n3.
const SHELL: &str = r#"address=10.77.0.100 app=deployment/distributed-app
build() { printf 'FROM scratch\nCOPY bin /bin\nENTRYPOINT ["pods"]\nCMD ["%s"]\n' $1 | podman build -q --layers=false -f - -t myapp:latest /root/app; }
outside() { nsenter --net=/run/netns/outside "$@"; }
get() { timeout 60 busybox wget -qO- "http://$1"; }
pods() { ssictl get pods -o wide --no-headers "$@"; }
is() { [ "$1" = "$2" ] || { echo "\"$1\" is not \"$2\"" >&2; return 1; }; }
has() { [[ $1 = *$2* ]] || { echo "no \"$2\" in: $1" >&2; return 1; }; }
deployment() { echo "---"; echo "{apiVersion: apps/v1, kind: Deployment, metadata: {name: $1}, spec: {selector: {matchLabels: {app: $1}},
    template: {metadata: {labels: {app: $1}}, spec: {nodeSelector: {kubernetes.io/hostname: $2}, $3}}}}"; }
service() { echo "---"; echo "{apiVersion: v1, kind: Service, metadata: {name: $1}, spec: {selector: {app: $2}, $3}}"; }
"#;
const OUTSIDE: &str = "ip netns add outside
    ip link add link $(ip -o address show to 10.77.0.3 | cut -d ' ' -f 2) name wire netns outside type macvlan
    outside ip address add 10.77.0.50/24 dev wire; outside ip link set wire up";

/// The tests. Each continues with the machines as the last one has left them.
pub fn tests() -> Vec<Test> {
    let all = [
        Test::new("refused", refused),
        Test::new("fields", fields),
        Test::new("scratch", scratch),
        Test::new("older", meaning::older),
        Test::new("registry", meaning::registry),
        Test::new("names", meaning::names),
        Test::new("starts", meaning::starts),
        Test::new("half", meaning::half),
        Test::new("changed", meaning::changed),
        Test::new("evicted", meaning::evicted),
        Test::new("storage", meaning::storage),
        Test::new("probes", meaning::probes),
        Test::new("ingress", shop::ingress),
        Test::new("shop", shop::shop),
        Test::new("claim", shop::claim),
        Test::new("replicas", replicas),
        Test::new("weights", weights),
        Test::new("update", traffic::update),
        Test::new("restarts", traffic::restarts),
        Test::new("firewall", firewall),
        Test::new("flicker", flicker),
        Test::new("cut", cut),
        Test::new("power", power),
        Test::new("deleted", deleted),
    ];
    all.into_iter()
        .map(|test| test.on(Leg::Pods))
        .chain([manifests::test()])
        .collect()
}

/// Runs a script, all of whose commands must succeed.
pub fn sh(cluster: &Cluster, on: Node, text: &str) -> Result<String> {
    script::sh(cluster, on, &format!("{SHELL}{text}"))
}

fn until(cluster: &Cluster, on: Node, text: &str) -> Result<()> {
    script::until(cluster, on, &format!("{SHELL}sleep 2; {text}"))
}

fn bring_manifests(cluster: &Cluster, to: Node) -> Result<()> {
    MANIFESTS
        .iter()
        .try_for_each(|(path, text)| cluster.write(to, path, 0o644, text.as_bytes()))
}

/// Makes a cluster, in which only n1 has the image.
pub fn prepare(cluster: &Cluster) -> Result<()> {
    setup::installed_cluster(cluster)?;
    cluster.on_all(&cluster.nodes(), |on| bring_manifests(cluster, on))?;
    build_image(cluster)?;
    sh(cluster, N3, OUTSIDE).map(drop)
}

fn build_image(cluster: &Cluster) -> Result<()> {
    let server = cluster.program(Kind::Static, "pods", &[N1])?;
    sh(
        cluster,
        N1,
        &format!(
            "mkdir -p /root/app/bin; cd /root/app; cp {server} /bin/busybox bin; chroot . /bin/busybox --install -s /bin; build one"
        ),
    ).map(drop)
}

/// One pod answers through the port of a Service, and leaves nothing behind.
pub(crate) fn one_answers(cluster: &Cluster) -> Result<()> {
    const MANIFEST: &str = "{apiVersion: apps/v1, kind: Deployment, metadata: {name: one}, spec: {selector: {matchLabels: {app: one}},
    template: {metadata: {labels: {app: one}}, spec: {containers: [{name: main, image: myapp}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: one},
    spec: {type: NodePort, selector: {app: one}, ports: [{port: 8080, nodePort: 30080}]}}";
    build_image(cluster)?;
    cluster.write(N2, "/one.yaml", 0o644, MANIFEST.as_bytes())?;
    sh(
        cluster,
        N2,
        "ssictl apply -f one.yaml; ssictl rollout status deployment/one",
    )?;
    until(cluster, N3, "has \"$(get 10.77.0.2:30080)\" one-")?;
    sh(cluster, N2, "ssictl delete -f one.yaml")?;
    must_be_clean(cluster)
}

/// Has the five replicas run, and returns the holder of their address.
pub fn deployed(cluster: &Cluster) -> Result<Node> {
    sh(
        cluster,
        N2,
        "if ! ssictl get $app; then ssictl pool add $address; sed 1,/^---/d web.yaml | ssictl apply -f -; fi",
    )?;
    until(cluster, N3, "if ssictl pool ls | grep n3$; then ssictl drain n3; ssictl node uncordon n3; fi; ssictl pool ls | grep 'n[12]$'
        is $(ssictl get nodes | grep -c ' Ready ') 3")?;
    sh(cluster, N2, "if ! ssictl get $app; then
            for node in n1 n2 n3; do ssictl node label $node zone=distributed-cluster; done; ssictl apply -f web.yaml
        fi; ssictl rollout status $app")?;
    until(cluster, N3, "is $(pods -l app=distributed-app | wc -l) 5")?;
    Ok(Node(
        sh(cluster, N3, "ssictl pool ls | tail -c 2")?.parse()?,
    ))
}

/// A cluster without manifests runs none of this.
fn must_be_clean(cluster: &Cluster) -> Result<()> {
    let left = "is \"$(pgrep -a 'ssi-pods|conmon'; ls /sys/fs/cgroup/system.slice /run /var/lib | grep unum-p; nft list tables | grep unum; ip address | grep unum)\" ''";
    cluster
        .on_all(&cluster.nodes(), |on| until(cluster, on, left))
        .map(drop)
}

fn refused(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N2,
        r#"apply() { sed "$1" rich.yaml | ssictl apply -f -; }
        refused 'line 41: *no node has the image localhost/none*podman build' apply 's|image: myapp|image: localhost/none|'
        tar -cT /dev/null | podman import -q - vendor.example/other:1
        refused 'no node has the image other:1' apply 's|image: myapp|image: other:1\n        imagePullPolicy: Never|'
        refused 'may run as root' apply 's/runAsUser: 1234,//'
        refused 'a machine has' ssictl pool add 10.77.0.50
        refused 'in a network of' ssictl pool add 10.78.0.1
        lacks pods ssictl kv ls unum/"#,
    )?;
    must_be_clean(cluster)
}

/// A strict drain leaves a pod with an `emptyDir` alone, and names one without.
fn scratch(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N2,
        r#"deploy() {
            ssictl apply -f - <<<"{apiVersion: apps/v1, kind: Deployment, metadata: {name: $1}, spec: {selector: {matchLabels: {app: $1}},
                template: {metadata: {labels: {app: $1}}, spec: {volumes: [$2], containers: [{name: main, image: myapp}]}}}}"
            ssictl rollout status deployment/$1; node=$(pods -l app=$1 | grep -o 'n[123]$')
        }
        deploy plain ''
        said=$(ssictl drain $node --dry-run --strict 2>&1); has "$said" 'pod/plain-* would be replaced'
        deploy scratch '{name: data, emptyDir: {}}'
        refused 'nothing has moved*pod/scratch-*emptyDir data is deleted' ssictl drain $node --strict
        has "$(ssictl check)" pod/scratch-
        has "$(ssictl drain $node)" 'is empty, but*emptyDir'
        ssictl node uncordon $node; ssictl delete deployment/plain deployment/scratch"#,
    )?;
    until(cluster, N2, "lacks 'plain-|scratch-' pods")
}

fn fields(cluster: &Cluster) -> Result<()> {
    const INSIDE: &str = "pid=$(pgrep -U 1234 -x pods); root=/proc/$pid/root; inside() { nsenter -t $pid -m -n \"$@\"; };";
    sh(
        cluster,
        N3,
        "ssictl apply -f rich.yaml; ssictl rollout status deployment/rich",
    )?;
    until(
        cluster,
        N3,
        "has \"$(outside busybox wget -qO- http://10.77.0.1:30081)\" 'dark blue rich-'",
    )?;
    sh(cluster, N2, &[INSIDE, r#"
        for one in MY_SHAPE=round WORD=yes PASSWORD=sesame NODE=n2; do grep -zx $one /proc/$pid/environ; done
        is "$(grep -az ^ODD= /proc/$pid/environ | tr -d '\0')" $'ODD=%n ${HOME} `id` "\'\\\n---\n\xc3\xa9\xc2\x85'
        has "$(cat /proc/$pid/{cmdline,environ} | tr '\0\n' ,/)" 'pods,/a/,dark*LINES=  a/b,'
        is "$(user grep -rlas -D skip sesame /var/lib/{containers,unum-pods} /run/{containers,crun,libpod,unum-pods}; podman secret ls -q)" ''
        is "$(cat $root/{etc/shape,login/password,scratch/init})" roundsesameprepared
        is "$(stat -c '%a %g' $root/login/password)" '440 77'
        has "$(</proc/$pid/status)" $'Groups:\t*77 *CapBnd:\t0000000000000000*NoNewPrivs:\t1'
        is $(</sys/fs/cgroup/$(cut -d : -f 3 /proc/$pid/cgroup)/memory.max) $((128 << 20))
        refused Read-only touch $root/host/file; refused Read-only touch $root/settings/file
        has "$(inside wget -qO- http://rich:81)" 'dark blue'
        from() { nsenter -t $pid -n python3 -ISc "import socket; socket.create_connection(('10.77.0.1', 30081), 10, ('', $1))"; }
        is $(nsenter -t $pid -n cat /proc/sys/net/ipv4/ip_unprivileged_port_start) 0
        lacks local ip route show table local to match 169.254.198.3
        from 1700; refused 'timed out' from 700
        is "$(ssictl drain n2 --dry-run 2>&1 | grep -o 'user 1234\|pod/rich.* stays' | cut -c -8)" pod/rich"#].concat())?;
    sh(
        cluster,
        N3,
        r#"is "$(ssictl logs deployment/rich -c web)" listening
        refused 'only root' user ssictl logs deployment/rich
        refused 'only root' user ssictl scale deployment/rich --replicas 0
        refused 'only root' user ssictl delete pods --all
        endpoint=$(user ssictl describe service rich | awk '/^Endpoints/ { print $2 }'); get $endpoint
        refused refused outside busybox wget -qO- http://$endpoint
        is "$(ssictl get -f rich.yaml -o yaml | sed 's/: round$/: square/' | ssictl apply -f - | cut -d ' ' -f 2 | xargs)" 'configured unchanged unchanged unchanged'"#,
    )?;
    until(
        cluster,
        N2,
        &[
            INSIDE,
            "is $(<$root/settings/SHAPE) square; touch /srv/rich/unready",
        ]
        .concat(),
    )?;
    until(
        cluster,
        N1,
        "has \"$(ssictl describe deployment rich)\" 'readinessProbe*500'; refused '' get n1:30081",
    )?;
    sh(
        cluster,
        N2,
        &[INSIDE, "touch $root/scratch/dead; rm /srv/rich/unready"].concat(),
    )?;
    until(
        cluster,
        N1,
        "has \"$(ssictl describe pods -l app=rich)\" 'Restart Count: * 1*livenessProbe'; get localhost:30081",
    )?;
    sh(cluster, N1, "ssictl delete -f rich.yaml").map(drop)
}

fn replicas(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N2,
        "has \"$(ssictl apply -f web.yaml 2>&1)\" 'ssictl pool add'",
    )?;
    until(
        cluster,
        N2,
        "has \"$(ssictl describe $app)\" 'ssictl node label NODE zone=distributed-cluster'; ssictl delete $app",
    )?;
    let holder = deployed(cluster)?;
    until(
        cluster,
        N3,
        "is $(for _ in {1..10}; do outside busybox wget -qO- http://$address; done | sort -u | grep -c '^one') 5",
    )?;
    sh(
        cluster,
        N3,
        r#"is "$(pods | awk '{ print $NF }' | sort -u | xargs)" 'n1 n2 n3'
        has "$(ssictl get all)" "LoadBalancer*$address*80:3*5/5"
        has "$(ssictl describe service distributed-service)" 'Connections: * [1-9][0-9] total*Response Time'
        refused refused outside busybox wget -qO- http://$address:22"#,
    )?;
    sh(
        cluster,
        holder,
        "get 127.0.0.1:7401/metrics | grep -E '^unum_service_connections_total.service=.distributed-service.,port=.80.. [1-9][0-9]'",
    )?;
    sh(
        cluster,
        N3,
        "pod=$(pods | awk '$NF == \"n3\" { print $6; exit }'); get $pod:8080/take/480; refused '' get $pod:8080/take/40",
    )?;
    until(
        cluster,
        N3,
        "has \"$(ssictl describe pods)\" 'Restart Count: * 1*OOMKilled'; has \"$(ssictl get $app)\" 5/5",
    )?;
    // The next end of that container has another cause.
    sh(
        cluster,
        N3,
        "podman kill $(podman ps -q --filter name=$(pods | awk '$NF == \"n3\" { print $1; exit }')-app)",
    )?;
    until(
        cluster,
        N3,
        "has \"$(ssictl describe pods)\" 'Restart Count: * 2*exited with code 137'",
    )
}

fn weights(cluster: &Cluster) -> Result<()> {
    deployed(cluster)?;
    sh(cluster, N1, "ssictl node label n2 unum.io/weight=4")?;
    until(cluster, N1, "heavy=$(pods | awk '$NF == \"n2\" { print $1 }'); count=$(wc -l <<<$heavy)
        is $(for _ in $(seq $((5 + 3 * count))); do get $address; done | grep -cF \"$heavy\") $((4 * count))")?;
    let choose = |way| {
        sh(cluster, N1, &format!("ssictl node label n2 unum.io/weight-
        sed '1,/^---/d; /^metadata/a\\  annotations: {{unum.io/balance: {way}}}' web.yaml | ssictl apply -f -"))
    };
    choose("least-connections")?;
    until(
        cluster,
        N1,
        "for _ in 1 2 3 4; do get $address/wait/15000 & done; sleep 5
        count=$(for _ in 1 2 3 4; do get $address; done | sort -u | wc -l); wait; is $count 1",
    )?;
    choose("resources")?;
    sh(
        cluster,
        N2,
        "systemd-run -qu busy sh -c 'sha1sum /dev/zero | sha1sum /dev/zero'",
    )?;
    until(
        cluster,
        N1,
        "pod=$(pods | awk '$NF == \"n2\" { print $1; exit }'); ssictl describe services | grep -E \"$pod +[1-7] \"; ssictl describe services | grep -E 'app-[^ ]+ +20 '",
    )?;
    sh(cluster, N2, "systemctl stop busy")?;
    choose("round-robin").map(drop)
}

/// With the lines of the manual.
fn firewall(cluster: &Cluster) -> Result<()> {
    let holder = deployed(cluster)?;
    sh(cluster, holder, "nft 'flush ruleset; table inet site {
        chain in { type filter hook input priority 0; policy drop; ct state established,related accept; ip saddr 10.77.0.1-10.77.0.3 accept; iif lo accept; ct status dnat accept; }
        chain through { type filter hook forward priority 0; policy drop; ct state established,related accept; ct status dnat accept; iifname unum0 accept; }
        }'")?;
    until(
        cluster,
        N3,
        "for where in outside ''; do is $(for _ in {1..10}; do $where timeout 20 busybox wget -qO- http://$address; done | sort -u | wc -l) 5; done",
    )?;
    until(
        cluster,
        holder,
        "nft list table inet netavark; nft delete table inet site",
    )
}

/// Without a quorum, the holder loses its link for some seconds, and then its proxy.
fn flicker(cluster: &Cluster) -> Result<()> {
    let holder = deployed(cluster)?;
    let others = [if holder == N1 { N2 } else { N1 }, N3];
    cluster.on_all(&others, |on| sh(cluster, on, "systemctl stop ssid"))?;
    until(cluster, holder, "refused '' ssictl get pods")?;
    let link = "wire=$(ip -o address show to 10.77.0.0/28 | cut -d ' ' -f 2); ip link set $wire down; sleep 10; ip link set $wire up";
    for fault in [link, "pkill -9 -f 'haproxy.*unum-pod[s]'; sleep 10"] {
        sh(cluster, holder, fault)?;
        until(
            cluster,
            N3,
            "outside timeout 20 busybox wget -qO- http://$address",
        )?;
    }
    cluster.on_all(&others, |on| sh(cluster, on, "systemctl start ssid"))?;
    until(cluster, holder, "ssictl cluster status")
}

fn must_be_replaced(cluster: &Cluster, lost: Node) -> Result<()> {
    until(
        cluster,
        N3,
        &format!(
            "is $(pods | grep -v {lost}$ | grep -c '1/1 *Running') 5; outside timeout 20 busybox wget -qO- http://$address"
        ),
    )
}

fn must_end_its_pods(cluster: &Cluster, back: Node) -> Result<()> {
    until(
        cluster,
        back,
        "ssictl cluster status; is \"$(ls /var/lib/unum-pods/pods; ip address | grep $address)\" ''; is \"$(podman ps -qa)\" ''; get $address",
    )
}

fn cut(cluster: &Cluster) -> Result<()> {
    let holder = deployed(cluster)?;
    // The others no longer hear its daemon, but it is still on the wire.
    sh(
        cluster,
        holder,
        "nft 'table ip cut { chain in { type filter hook input priority 0; ip saddr 10.77.0.1-10.77.0.3 iif != lo drop; }; }'",
    )?;
    must_be_replaced(cluster, holder)?;
    sh(
        cluster,
        holder,
        "is \"$(ip address | grep $address)\" ''; nft delete table ip cut",
    )?;
    must_end_its_pods(cluster, holder)
}

fn power(cluster: &Cluster) -> Result<()> {
    let holder = deployed(cluster)?;
    cluster.kill(holder)?;
    must_be_replaced(cluster, holder)?;
    cluster.start(holder)?;
    setup::booted(cluster, holder)?;
    must_end_its_pods(cluster, holder)
}

fn deleted(cluster: &Cluster) -> Result<()> {
    deployed(cluster)?;
    sh(
        cluster,
        N3,
        "ssictl scale $app --replicas 2; ssictl node leave",
    )?;
    sh(
        cluster,
        N1,
        "ssictl delete -f web.yaml; has \"$(ssictl get all 2>&1)\" 'No resources'",
    )?;
    must_be_clean(cluster)?;
    sh(
        cluster,
        N1,
        "podman image exists myapp; is \"$(podman images | grep unum)\" ''",
    )
    .map(drop)
}
