// SPDX-License-Identifier: MIT OR Apache-2.0

//! What is accepted means what it means in Kubernetes.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::{must_be_clean, sh, until};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node, top};
use crate::harness::host;
use crate::harness::members::ok;
use crate::install::installed::setup::TYPED;
use crate::install::update::{LAST, released};

/// `inside` runs a command in the first pod of this node whose argument is `one`.
const INSIDE: &str = r#"pid=$(pgrep -f '^pods one$' | head -n 1); inside() { nsenter -t $pid -m -n /bin/"$@"; }
"#;

/// Builds the image `base` on n1, which runs the programs of a node if its `/usr` is mounted.
pub(super) fn build_base(cluster: &Cluster) -> Result<()> {
    sh(cluster, N1, r#"podman image exists base && exit; mkdir -p /root/base/root/{etc,tmp}; cd /root/base/root; chmod 1777 tmp
        ln -s usr/lib usr/lib64 .; printf 'root:x:0:0::/:/bin/sh\npostgres:x:999:999::/:/bin/sh\n' >etc/passwd
        printf 'FROM myapp\nCOPY root /\nSTOPSIGNAL SIGINT\n' | podman build -q --layers=false -f - -t base .."#).map(drop)
}

/// Gives a node a program of one of Debian's packages, in `/usr/local/bin`.
fn bring(cluster: &Cluster, to: Node, package: &str, program: &str) -> Result<()> {
    let mut command = Command::new(top()?.join("vm/archive"));
    command.args(["unpacked", package]);
    let files = ok(host::run(command, b"", TYPED)?)?;
    cluster.push(
        to,
        &Path::new(&files).join("usr/bin").join(program),
        &format!("/usr/local/bin/{program}"),
    )
}

/// n1 has the program of the last release, and is upgraded while its pod runs.
pub(super) fn older(cluster: &Cluster) -> Result<()> {
    let old = released(LAST)?.map_err(anyhow::Error::msg)?;
    cluster.push(N1, &old.join("ssi-pods"), "/root/ssi-pods")?;
    sh(
        cluster,
        N1,
        "cd /usr/libexec; mv ssi-pods /root/new; mv /root/ssi-pods .; systemctl kill ssid-pods || true",
    )?;
    sh(
        cluster,
        N2,
        r#"apply() { { deployment old n1 "containers: [{name: a, image: myapp}], $1"; service old old 'type: NodePort, ports: [{port: 8080, nodePort: 30080}]'; } | ssictl apply -f -; }
        apply 'tolerations: [{key: a}]'; ssictl rollout status deployment/old"#,
    )?;
    until(cluster, N3, "get n1:30080; get n2:30080")?;
    sh(cluster, N1, "mv /root/new /usr/libexec/ssi-pods; systemctl restart ssid-pods
        service new old 'ports: [{port: 80}]' | ssictl apply -n later -f -; service near old 'ports: [{port: 80}]' | ssictl apply -f -")?;
    until(
        cluster,
        N1,
        &[
            INSIDE,
            "inside grep near /etc/hosts; get n2:30080; has \"$(pods)\" 'Running  *0'",
        ]
        .concat(),
    )?;
    sh(
        cluster,
        N2,
        "ssictl delete all --all; ssictl delete namespace later",
    )?;
    must_be_clean(cluster)
}

/// The digest counts, and not the tag, which has moved on.
pub(super) fn registry(cluster: &Cluster) -> Result<()> {
    bring(cluster, N3, "docker-registry", "docker-registry")?;
    let trust = r#"printf '[[registry]]\nlocation = "n3:5000"\ninsecure = true\n' >/etc/containers/registries.conf.d/site.conf"#;
    cluster.on_all(&[N1, N2], |on| sh(cluster, on, trust))?;
    sh(
        cluster,
        N3,
        "echo '{version: 0.1, storage: {inmemory: }, http: {addr: \":5000\"}}' >/run/registry.yml
        systemd-run -Gqu registry docker-registry serve /run/registry.yml",
    )?;
    until(cluster, N1, "get n3:5000/v2/")?;
    let digest = sh(
        cluster,
        N1,
        r#"for word in pinned later; do
            printf 'FROM myapp\nCMD ["%s"]\n' $word | podman build -q --layers=false -f - -t n3:5000/app:1 /root/app
            podman push -q --digestfile /run/$word n3:5000/app:1; podman rmi n3:5000/app:1
        done >&2; cat /run/pinned"#,
    )?;
    sh(cluster, N2, &format!("{{ deployment pinned n2 'containers: [{{name: a, image: \"n3:5000/app:1@{digest}\"}}]'; service pinned pinned 'type: NodePort, ports: [{{port: 8080, nodePort: 30080}}]'; }} >pinned.yaml
        has \"$(ssictl apply -f pinned.yaml 2>&1)\" pulling*created; ssictl rollout status deployment/pinned"))?;
    sh(cluster, N3, "systemctl stop registry")?;
    until(cluster, N2, "has \"$(get n2:30080)\" 'pinned pinned-'")?;
    sh(
        cluster,
        N2,
        "is $(ssictl apply -f pinned.yaml | grep -c unchanged) 2; ssictl delete -f pinned.yaml",
    )
    .map(drop)
}

/// Two namespaces have the same names.
pub(super) fn names(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N2,
        r#"{ deployment web n1 'containers: [{name: a, image: myapp}]'; service web web 'ports: [{port: 80, targetPort: 8080}]'
            service none none 'type: NodePort, ports: [{port: 5432, nodePort: 30432}]'; service hidden none 'clusterIP: None, ports: [{port: 80}]'; } >red.yaml
        { deployment web n2 'containers: [{name: a, image: myapp, args: [blue]}]'; service web web 'ports: [{port: 80, targetPort: 8080}]'
            service each web 'clusterIP: None, ports: [{port: 80, targetPort: 8080}]'; } >blue.yaml
        for name in red blue; do has "$(ssictl apply -n $name -f $name.yaml)" "namespace/$name created"; done
        for name in red blue; do ssictl rollout status -n $name deployment/web; done
        refused 'differs from that of the option' ssictl apply -n red -f shop.yaml
        has "$(ssictl get all 2>&1)" 'No resources found in default'; refused 'not found' ssictl get deployment web
        is "$(ssictl get pods -A --no-headers | cut -d ' ' -f 1 | xargs), $(ssictl get ns -o name | xargs)" 'blue red, namespace/blue namespace/default namespace/red'
        is "$(ssictl get -n blue -f blue.yaml -o yaml | ssictl apply -f - | grep -c unchanged)" 3
        is "$(ssictl logs -n blue deployment/web)" listening"#,
    )?;
    until(cluster, N1, &[INSIDE, r#"for _ in 1 2; do has "$(inside wget -qO- http://web)" 'one web-'; done
        for name in web.blue web.blue.svc web.blue.svc.cluster.local each.blue:8080; do has "$(inside wget -qO- http://$name)" 'blue web-'; done"#].concat())?;
    sh(cluster, N1, &[INSIDE, r#"refused refused inside nc none 5432; refused refused busybox nc n2 30432
        refused refused inside nc each.blue 80; lacks 'hidden| each *$' inside cat /etc/hosts; lacks EACH cat /proc/$pid/environ
        cgroup=/sys/fs/cgroup$(cut -d : -f 3 /proc/$pid/cgroup); is "$(cat $cgroup/{.,..}/pids.max | sort -u)" max
        inside sh -c 'echo 10.1.2.3 own >>/etc/hosts'
        get 127.0.0.1:7401/metrics | grep '^unum_deployment_replicas.deployment="web",namespace="blue"'
        ssictl scale -n blue deployment/web --replicas 0"#].concat())?;
    until(cluster, N1, &[INSIDE, "lacks each inside cat /etc/hosts; inside grep own /etc/hosts; refused refused inside nc web.blue 80"].concat())?;
    sh(cluster, N3, "ssictl delete namespace red blue")?;
    must_be_clean(cluster)
}

/// An init container that can run only once leaves a file for a `subPath`, and another waits for a Service that is applied later. The
/// container needs directories that nobody has made, has a file mounted inside a ConfigMap, and crashes twice, the second time after a
/// change of its variables.
pub(super) fn starts(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N1,
        r#"printf '%s\n' 'FROM myapp' 'ENV OWN=image' 'HEALTHCHECK --interval=5s CMD touch /checked' \
            'ENTRYPOINT ["sh", "-c", "echo $0 $$ >/not/there/stale$RANDOM; exec pods one"]' | podman build -q --format docker --layers=false -f - -t checked /root/app
        { echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: conf}, data: {a: one}}'; deployment app n1 '
            volumes: [{name: work, emptyDir: {}}, {name: conf, configMap: {name: conf}}],
            initContainers: [{name: once, image: myapp, volumeMounts: [{name: work, mountPath: /work}],
                    command: [sh, -c, "mkdir /work/once /dev/shm/once && echo made >/work/file"]},
                {name: wait, image: myapp, command: [sh, -c, "echo waits; until grep late /etc/hosts; do sleep 5; done"]}],
            containers: [{name: a, image: checked, workingDir: /not/there, env: [{name: A, value: a}], envFrom: [{secretRef: {name: later, optional: true}}],
                args: ["$(A) $$(A) $(OWN)"],
                volumeMounts: [{name: conf, mountPath: /conf}, {name: work, mountPath: /conf/b, subPath: file}, {name: work, mountPath: /data, subPath: new/data}]}]'
        } >starts.yaml; ssictl apply -f starts.yaml"#,
    )?;
    until(
        cluster,
        N1,
        "ssictl logs deployment/app -c wait | grep waits",
    )?;
    sh(cluster, N1, "service late none 'ports: [{port: 80}]' | ssictl apply -f -; ssictl rollout status deployment/app
        sed 's/a: one/a: two/' starts.yaml | ssictl apply -f -")?;
    let is_right = r#"is "$(inside sh -c 'cat /conf/[ab] /not/there/stale*')" $'twomade\na $(A) $(OWN) 1'; inside touch /data/a
        is $(readlink /proc/$pid/cwd) /not/there; lacks checked inside ls /"#;
    until(cluster, N1, &[INSIDE, is_right].concat())?;
    sh(cluster, N1, &[INSIDE, "kill -9 $pid"].concat())?;
    until(
        cluster,
        N1,
        &[
            INSIDE,
            "has \"$(pods)\" 'Running  *1 '; inside ls /dev/shm/once; ",
            is_right,
        ]
        .concat(),
    )?;
    sh(cluster, N1, &[INSIDE, "echo '{apiVersion: v1, kind: Secret, metadata: {name: later}, stringData: {B: new}}' | ssictl apply -f -
        sleep 10; kill -9 $pid"].concat())?;
    until(
        cluster,
        N1,
        &[
            INSIDE,
            "has \"$(pods)\" 'Running  *2 '; grep -zx B=new /proc/$pid/environ; inside ls /data/a",
        ]
        .concat(),
    )?;
    sh(
        cluster,
        N1,
        "ssictl delete -f starts.yaml; ssictl delete service/late secret/later",
    )?;
    must_be_clean(cluster)
}

/// Of two containers, one cannot start. The other runs undisturbed, follows a new network, and has its time to end. A child of the init
/// container exceeds the memory at once in its first run, which must end the parent too.
pub(super) fn half(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N1,
        r#"out='image: myapp, volumeMounts: [{name: out, mountPath: /out}]'
        deployment half n1 'volumes: [{name: out, hostPath: {path: /run/half}}],
            initContainers: [{name: first, '"$out"', resources: {limits: {memory: 16Mi}},
                command: [sh, -c, "mkdir /out/once && dd if=/dev/zero of=/dev/null bs=60M count=1; echo init$? >>/out/log"]}],
            containers: [{name: bad, image: myapp, command: [none]}, {name: good, '"$out"',
                lifecycle: {preStop: {exec: {command: [sh, -c, "echo hook >>/out/log"]}}},
                command: [sh, -c, "trap \"echo end >>/out/log; exit\" TERM; echo start >>/out/log; sleep 9999 & wait"]}]' | ssictl apply -f -"#,
    )?;
    until(
        cluster,
        N1,
        "has \"$(pods)\" '1/2 *RunContainerError  *[2-9] '; has \"$(ssictl describe pods)\" 'bad cannot start*none'",
    )?;
    sh(cluster, N1, "podman kill $(podman ps -qf name=infra)")?;
    until(cluster, N1, "is $(grep -c start /run/half/log) 2")?;
    sh(cluster, N1, "ssictl delete deployment/half")?;
    must_be_clean(cluster)?;
    sh(
        cluster,
        N1,
        "run='init1 start hook end'; is \"$(xargs </run/half/log)\" \"$run $run\"",
    )
    .map(drop)
}

/// A Secret changes while the init container runs. The container gets the new value, and the init container does not run again. A secret
/// of podman, as an interrupted start leaves it, goes with the pod.
pub(super) fn changed(cluster: &Cluster) -> Result<()> {
    const SECRET: &str = r#"secret() { echo "{apiVersion: v1, kind: Secret, metadata: {name: word}, stringData: {WORD: $1}}"; };"#;
    sh(cluster, N1, &[SECRET, r#"out='image: myapp, volumeMounts: [{name: out, mountPath: /out}, {name: word, mountPath: /word}]'
        { secret old; deployment changed n1 'terminationGracePeriodSeconds: 1,
            volumes: [{name: out, hostPath: {path: /run/changed}}, {name: word, secret: {secretName: word}}],
            initContainers: [{name: first, '"$out"', command: [sh, -c, "echo init >>/out/log; until grep new /word/WORD; do sleep 1; done"]}],
            containers: [{name: a, '"$out"', envFrom: [{secretRef: {name: word}}], command: [sh, -c, "echo $WORD >>/out/log; sleep 9999"]}]'
        } | ssictl apply -f -"#].concat())?;
    until(cluster, N1, "grep init /run/changed/log")?;
    sh(
        cluster,
        N1,
        &[SECRET, "secret new | ssictl apply -f -"].concat(),
    )?;
    until(cluster, N1, "is \"$(xargs </run/changed/log)\" 'init new'")?;
    sh(
        cluster,
        N1,
        "echo left | podman secret create unum-$(pods -l app=changed | cut -d ' ' -f 1) -
        ssictl delete deployment/changed secret/word",
    )?;
    must_be_clean(cluster)?;
    sh(cluster, N1, "is \"$(podman secret ls -q)\" ''").map(drop)
}

/// The init container writes more than its `emptyDir` may have, and then waits.
pub(super) fn evicted(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N1,
        r#"deployment much n1 'terminationGracePeriodSeconds: 1, volumes: [{name: a, emptyDir: {sizeLimit: 1Mi}}], containers: [{name: a, image: myapp}],
            initContainers: [{name: first, image: myapp, volumeMounts: [{name: a, mountPath: /a}],
                command: [sh, -c, "head -c 3000000 /dev/zero >/a/file; sleep 9999"]}]' | ssictl apply -f -"#,
    )?;
    until(cluster, N1, "has \"$(ssictl describe pods)\" Evicted")?;
    sh(cluster, N1, "ssictl delete deployment/much")?;
    must_be_clean(cluster)
}

pub(super) fn storage(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N2,
        r#"deployment vast n1 'containers: [{name: a, image: myapp, resources: {requests: {ephemeral-storage: 1Ti}}}]' | ssictl apply -f -
        deployment small n1 'containers: [{name: a, image: myapp, resources: {limits: {ephemeral-storage: 8Mi}},
            volumeMounts: [{name: memory, mountPath: /dev/shm}, {name: disk, mountPath: /disk}]}],
            volumes: [{name: memory, emptyDir: {medium: Memory, sizeLimit: 12Mi}}, {name: disk, emptyDir: {sizeLimit: 2Mi}}]' | ssictl apply -f -
        ssictl rollout status deployment/small; has "$(ssictl describe deployment vast)" 'insufficient ephemeral-storage'"#,
    )?;
    sh(cluster, N1, &[INSIDE, "is $(stat -fc %T /proc/$pid/root/dev/shm) tmpfs; refused 'No space' inside dd if=/dev/zero of=/dev/shm/a bs=1M count=13
        inside dd if=/dev/zero of=/a bs=1M count=4; sleep 45; kill -0 $pid"].concat())?;
    for (fill, what) in [
        ("/disk/a count=3", "emptyDir disk"),
        ("/a count=9", "ephemeral-storage of a"),
    ] {
        sh(
            cluster,
            N1,
            &format!("{INSIDE}inside dd if=/dev/zero bs=1M of={fill}"),
        )?;
        until(
            cluster,
            N1,
            &format!(
                "{INSIDE}has \"$(ssictl describe pods -l app=small)\" 'Ready: *True*Evicted*{what}'; is \"$(inside find /disk /dev/shm -type f)\" ''"
            ),
        )?;
    }
    sh(cluster, N2, "ssictl delete deployments --all")?;
    must_be_clean(cluster)?;
    sh(cluster, N1, "lacks unum-pods findmnt").map(drop)
}

/// etcd has the health service of gRPC, and HTTPS. The other containers ask it for what it does not have.
pub(super) fn probes(cluster: &Cluster) -> Result<()> {
    build_base(cluster)?;
    bring(cluster, N1, "etcd-server", "etcd")?;
    sh(
        cluster,
        N2,
        r#"times='timeoutSeconds: 20, periodSeconds: 15'
        wrong() { echo "{name: $1, image: base, command: [sleep, '9999'], readinessProbe: {$2, $times}, livenessProbe: {$2, $times, initialDelaySeconds: 30}}"; }
        deployment etcd n1 "terminationGracePeriodSeconds: 1, volumes: [{name: usr, hostPath: {path: /usr}}], containers: [
            {name: etcd, image: base, volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}],
                command: [etcd, --auto-tls, '--listen-client-urls=http://0.0.0.0:2379,https://0.0.0.0:2381', '--advertise-client-urls=http://localhost:2379'],
                startupProbe: {httpGet: {scheme: HTTPS, port: 2381, path: /version}, $times, failureThreshold: 20}, readinessProbe: {grpc: {port: 2379}, $times}},
            $(wrong a 'grpc: {port: 2379, service: absent}'), $(wrong b 'httpGet: {scheme: HTTPS, port: 2381, path: /absent}')]" | ssictl apply -f -"#,
    )?;
    for wanted in [
        "etcd-* 1/3",
        "a failed its livenessProbe: gRPC answers with the error 5",
        "b failed its livenessProbe: the answer is 404",
    ] {
        until(
            cluster,
            N1,
            &format!("has \"$(pods; journalctl -qu 'unum-pod-etcd-*')\" '{wanted}'"),
        )?;
    }
    sh(cluster, N2, "ssictl delete deployment etcd").map(drop)
}
