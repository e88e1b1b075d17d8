// SPDX-License-Identifier: MIT OR Apache-2.0

//! Ingresses, and an application with a database on a claim.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::meaning::build_base;
use super::{OUTSIDE, must_be_clean, sh, until};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::install::installed::setup::booted;

/// `ask HOST PATH` prints the status, and the first word of the answer.
const ASK: &str = r#"ask() { curl -sm 60 --path-as-is -o /run/answer -w '%{http_code} ' -H "Host: $1" "http://$address$2"; head -n 1 /run/answer | cut -d ' ' -f 1; }
"#;
/// `orders NUMBER` stores a row, and `orders` lists all.
const ORDERS: &str = r#"orders() { curl -sm 30 -H 'Host: shop.example' "http://$address/cgi-bin/orders?$1"; }
"#;
/// The longest time for the turn of a node, and for a first start of PostgreSQL.
const LONG: Duration = Duration::from_mins(15);

pub(super) fn ingress(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N2,
        r#"to() { echo "{service: {name: $1, port: {number: 81}}}"; }
        path() { echo "{path: '$1', pathType: $2, backend: $(to $3)}"; }
        ingress() { echo ---; echo "{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: $1}, spec: {$2}}"; }
        for name in a b; do
            deployment $name n1 "containers: [{name: a, image: myapp, args: [$name]}]"; service $name $name 'ports: [{port: 81, targetPort: 8080}]'
        done >ingress.yaml
        service empty none 'ports: [{port: 81}]' >>ingress.yaml
        ingress first "rules: [{host: a.example, http: {paths: [$(path / Prefix a), $(path /b/ Prefix b), $(path /b/a Exact a), $(path /x Prefix none), $(path /y Prefix empty)]}},
            {host: '*.example', http: {paths: [$(path '/*' ImplementationSpecific b)]}}]" >>ingress.yaml
        ingress rest "defaultBackend: $(to a), rules: [{host: a.example, http: {paths: [$(path / Prefix b)]}}]" >rest.yaml
        has "$(ssictl apply -n web -f ingress.yaml 2>&1)" 'ssictl pool add*no service/none'
        ssictl pool add $address; ssictl rollout status -n web deployments; has "$(ssictl get ingress -n web)" "first*a.example*$address""#,
    )?;
    let all = [ASK, r#"while read -r host path answer; do has "$(ask "$host" $path) " "$answer "; done <<<"a.example / 200 a
        A.Example:80 /bb 200 a
        a.example /b 200 b
        a.example /b/a?q 200 a
        a.example /b/a/ 200 b
        a.example /b/%2e%2e/c 400
        a.example /b/%zz/../../c 400
        a.example /x 503
        a.example /y 503
        c.example /c 200 b"
        "#].concat();
    until(
        cluster,
        N3,
        &format!("{all}for host in example d.c.example; do has \"$(ask $host /)\" 404; done"),
    )?;
    sh(
        cluster,
        N2,
        "has \"$(ssictl apply -n web -f rest.yaml 2>&1)\" 'ingress/first of the namespace web has the same rule'",
    )?;
    until(cluster, N3, &format!("{all}is \"$(ask other /)\" '200 a'"))?;
    sh(cluster, N3, &[ASK, r#"ssictl rollout restart -n web deployment/b; old=$(pods -n web -l app=b | awk '$3 == "Running" { print $1 }')
        while pods -n web | grep -q $old; do for _ in {1..10}; do is "$(ask c.example /)" '200 b'; done; done
        ssictl delete namespace web; ssictl pool rm $address"#].concat())?;
    must_be_clean(cluster)
}

/// Stores rows until a node has reset itself, which ends its QEMU, and boots it. Notes the rows that were confirmed.
fn turn_of(cluster: &Cluster, node: Node, rows: &mut Vec<u32>, next: &mut u32) -> Result<()> {
    let client = if node == N3 { N1 } else { N3 };
    eventually(LONG, || {
        *next += 1;
        let said = sh(
            cluster,
            client,
            &format!(
                "{ORDERS}orders {next} || true; sleep 3; ssictl cluster reboot status 2>&1 || true"
            ),
        )?;
        rows.extend(said.starts_with("INSERT 0 1").then_some(*next));
        ensure!(!said.contains("has stopped"), "{said}");
        let machines = String::from_utf8(cluster.command(&["status"]).output()?.stdout)?;
        Ok((!machines.contains(&format!("{node} off"))).then_some(said))
    })?;
    cluster.start(node)?;
    booted(cluster, node)
}

/// Each committed row outlives a reboot of all nodes, and the deletion of the Deployment.
pub(super) fn shop(cluster: &Cluster) -> Result<()> {
    build_base(cluster)?;
    sh(
        cluster,
        N2,
        "ssictl pool add $address; has \"$(ssictl apply -f shop.yaml 2>&1)\" 'volume create pod-claims*strategy Recreate'",
    )?;
    until(
        cluster,
        N2,
        "has \"$(pods -n shop)\" 'db-*FailedMount*front-* Init '",
    )?;
    sh(
        cluster,
        N1,
        "sleep 40; has \"$(pods -n shop)\" 'front-* Init '
        ssictl volume create pod-claims --mount /srv/pod-claims --copies 2 --size 200M --on n1,n2",
    )?;
    let store = |row| {
        eventually(LONG, || {
            Ok(sh(
                cluster,
                N3,
                &format!("{ORDERS}sleep 5; has \"$(orders {row})\" 'INSERT 0 1'"),
            )
            .err()
            .map(|e| format!("{e:#}")))
        })
    };
    store(1)?;
    until(cluster, N3, "ssictl cluster status")?;
    sh(
        cluster,
        N3,
        r#"directory=$(ssictl get pvc -n shop --no-headers | awk '$2 == "Bound" { print $3 }'); is "$(stat -c '%u %a' $directory)" '999 700'
        refused denied user ls /srv/pod-claims/claims; refused denied user mkdir /srv/pod-claims/own; refused 'deployment/db uses' ssictl delete pvc -n shop data
        ssictl cluster reboot --no-wait"#,
    )?;
    let (mut rows, mut next) = (vec![1], 2);
    for node in [N1, N2, N3] {
        turn_of(cluster, node, &mut rows, &mut next)?;
    }
    ensure!(rows.len() > 3, "only the rows {rows:?} were confirmed");
    until(
        cluster,
        N3,
        "has \"$(ssictl cluster reboot status)\" 'is done'",
    )?;
    sh(cluster, N3, OUTSIDE)?;
    sh(
        cluster,
        N2,
        "ssictl delete -n shop deployment/db; ssictl apply -f shop.yaml",
    )?;
    store(2)?;
    let found = sh(cluster, N3, &format!("{ORDERS}orders"))?;
    rows.retain(|row| !found.lines().any(|line| line == row.to_string()));
    ensure!(rows.is_empty(), "the rows {rows:?} are lost: {found}");
    sh(cluster, N1, "has \"$(ssictl delete -f shop.yaml 2>&1)\" 'its files stay in /srv/pod-claims/claims/data_shop_'
        ls /srv/pod-claims/claims/*/PG_VERSION; ssictl pool rm $address; ssictl volume rm pod-claims --delete-data")?;
    must_be_clean(cluster)
}

/// A pod with a claim waits for its node, which is only cut off, until the administrator names it.
pub(super) fn claim(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N2,
        r#"ssictl volume create pod-claims --mount /srv/pod-claims; ssictl node cordon n2; ssictl node cordon n3
        { echo '{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}'
            deployment alone n1 'containers: [{name: a, image: myapp}], volumes: [{name: a, persistentVolumeClaim: {claimName: data}}]'; } |
            sed 's|kubernetes.io/hostname: n1||' | ssictl apply -f -
        ssictl rollout status deployment/alone; ssictl node uncordon n2"#,
    )?;
    sh(
        cluster,
        N1,
        "nft 'table ip cut { chain in { type filter hook input priority 0; ip saddr 10.77.0.2-10.77.0.3 drop; }; }'",
    )?;
    until(
        cluster,
        N2,
        "has \"$(ssictl describe pods)\" 'n1 is dead, but may still write'",
    )?;
    sh(
        cluster,
        N2,
        "ssictl delete pods --all --wait=false; sleep 20; is \"$(pods | awk '{ print $3, $NF }')\" 'Terminating n1'",
    )?;
    sh(cluster, N2, "ssictl delete $(ssictl get pods -o name)")?;
    until(
        cluster,
        N2,
        "is \"$(pods | awk '{ print $3, $NF }')\" 'Running n2'",
    )?;
    sh(cluster, N1, "nft delete table ip cut")?;
    until(
        cluster,
        N2,
        "ssictl node uncordon n3; ssictl cluster status",
    )?;
    sh(
        cluster,
        N2,
        "ssictl delete deployment/alone pvc/data; ssictl volume rm pod-claims --delete-data",
    )?;
    must_be_clean(cluster)
}
