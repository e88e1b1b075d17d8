// SPDX-License-Identifier: MIT OR Apache-2.0

//! Who may do what with manifests. That needs no podman.

use anyhow::Result;

use super::{bring_manifests, sh};
use crate::harness::cluster::{Cluster, N2, top};
use crate::harness::suite::Test;

pub(super) fn test() -> Test {
    Test::new("manifests-rights", rights)
}

fn rights(cluster: &Cluster) -> Result<()> {
    bring_manifests(cluster, N2)?;
    cluster.push(N2, &top()?.join("build/ssi-pods"), "/usr/libexec/ssi-pods")?;
    sh(cluster, N2, r#"sed 15q rich.yaml >data.yaml
        refused 'only root' user ssictl apply -f data.yaml
        refused 'line 41: *apt install podman' ssictl apply -f rich.yaml
        lacks pods ssictl kv ls unum/
        is "$(ssictl apply -f data.yaml | xargs)" 'configmap/settings created secret/login created'
        is $(ssictl get -f data.yaml -o yaml | ssictl apply -f - | grep -c unchanged) 2
        has "$(ssictl events)" 'apply secret/login'
        has "$(user ssictl describe cm settings)" blue
        for words in 'get secret login' 'delete cm settings' 'node label n1 a=b' "pool add $address"; do refused 'only root' user ssictl $words; done
        refused 'no value' user ssictl kv get unum/pods/secret/login
        call='import socket, sys; to = socket.socket(socket.AF_UNIX); to.connect("/run/ssid/io.unum.Cluster"); to.send(sys.argv[1].encode() + b"\0"); print(to.recv(99999))'
        names() { "$@" python3 -ISc "$call" '{"method": "io.unum.Cluster.Pods"}' | grep -o '[a-z]*/\(login\|settings\)' | xargs; }
        is "$(names), $(names user)" 'configmap/settings secret/login, configmap/settings'
        has "$(user python3 -ISc "$call" '{"method": "io.unum.Cluster.ChangePods", "parameters": {"name": "secret/login"}}')" NotPermitted
        for port in 'port: 81, nodePort: 30081' 'port: 82'; do
            ssictl apply -f - <<<"{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {type: NodePort, selector: {a: b}, ports: [{$port}]}}"
        done
        has "$(user ssictl get svc -A)" 82:30081; ssictl delete svc a
        ssictl delete -f data.yaml; rm data.yaml /usr/libexec/ssi-pods"#).map(drop)
}
