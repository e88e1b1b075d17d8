// SPDX-License-Identifier: MIT OR Apache-2.0

//! Manifests as people save them, and as they get them wrong.

use serde_json::json;

use super::*;

pub const WEB: &str = include_str!("../../../fuzz/corpus/manifest/web.yaml");
const SERVED: &str = include_str!("../../../fuzz/corpus/manifest/served.yaml");
const SHOP: &str = include_str!("../../../fuzz/corpus/manifest/shop.yaml");
const RICH: &str = include_str!("../../../fuzz/corpus/manifest/rich.yaml");

pub fn bodies(text: impl AsRef<[u8]>) -> Vec<Value> {
    let found = Found::of(text.as_ref());
    assert_eq!(found.errors, [""; 0]);
    found.objects.into_iter().map(|one| one.body).collect()
}

fn refusal(text: &str) -> String {
    Found::of(text.as_bytes()).errors.join("\n")
}

#[test]
fn a_hint_gets_a_warning_and_a_protection_is_refused() {
    let hinted = WEB.replace(
        "      nodeSelector",
        "      tolerations: [{key: a}]\n      nodeSelector",
    ) + "---\nkind: HorizontalPodAutoscaler";
    let found = Found::of(hinted.as_bytes());
    assert_eq!((found.objects.len(), found.warnings.len()), (2, 2));
    assert!(
        found.warnings[0].starts_with("f: line 27: spec.template.spec.tolerations: is ignored")
    );
    assert!(found.warnings[1].contains("minReplicas"));
    let token = Found::of(b"{kind: Secret, type: kubernetes.io/service-account-token}");
    assert!(token.warnings[0].contains("no token"));
    assert!(refusal("kind: NetworkPolicy").contains("is not supported"));
    assert!(refusal("{resources: [a.yaml], namespace: a}").contains("kustomize build"));
    let many = String::from_iter((0..30).map(|at| format!("\nfield{at}: 1")));
    assert!(refusal(&format!("kind: Secret{many}")).ends_with("is not checked"));
}

#[test]
fn all_ways_to_save_it_give_the_same() {
    let list = json!({ "kind": "List", "items": bodies(WEB) });
    for text in [
        WEB.replace('\n', "\r\n"),
        format!("\u{feff}{}", WEB.replace("---\n", "---\n\u{feff}")),
        format!(
            "# A comment\n---\n---\n{}...\n---\n# Nothing\n",
            WEB.replace('\n', " # why\n\n")
        ),
        WEB.trim_end().into(),
        SERVED.into(),
        list.to_string(),
        format!("{list:#}").replace("  ", "\t"),
        format!("{:#}\n{:#}\n", list["items"][0], list["items"][1]),
    ] {
        assert_eq!(bodies(&text), bodies(WEB), "{text}");
    }
    assert_eq!(
        bodies(Vec::from_iter(
            format!("\u{feff}{WEB}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
        )),
        bodies(WEB)
    );
}

#[test]
fn what_get_prints_can_be_applied() {
    let texts = [
        "yes",
        "n",
        "0755",
        "1e3",
        "~",
        "",
        " a",
        "a\n\n",
        " a\nb",
        "\u{85}\u{feff}",
        "a: b # c",
        &"long words ".repeat(30),
    ];
    let map = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "a" }, "data": Value::from_iter((0..).map(|at| at.to_string()).zip(texts)) });
    for body in bodies(RICH).into_iter().chain([map]) {
        assert_eq!(bodies(serde_saphyr::to_string(&body).unwrap()), [body]);
    }
}

#[test]
fn a_mode_is_octal_and_a_secret_is_encoded() {
    let all = bodies(RICH);
    assert_eq!(
        bodies(RICH.replace(
            "stringData: {password: sesame}",
            "data: {password: \"c2Vz\\nYW1l\\n\"}"
        )),
        all
    );
    assert_eq!(all[1]["data"], json!({ "password": "c2VzYW1l" }));
    assert_eq!(
        all[2]["spec"]["template"]["spec"]["volumes"][0]["configMap"]["defaultMode"],
        0o755
    );
}

#[test]
fn a_mistake_is_named_with_its_line() {
    for (right, wrong, line, cause) in [
        ("  replicas", "\treplicas", 6, "a tab"),
        (
            "replicas",
            "replcias",
            6,
            "spec.replcias: unknown field; did you mean replicas?",
        ),
        ("replicas: 5", "replicas: 10000", 6, "at most 200"),
        ("replicas: 5", "replicas: -1", 6, "negative"),
        (
            "replicas: 5",
            "replicas: five",
            6,
            "expected a whole number",
        ),
        ("replicas: 5", "replicas: 5\n  replicas: 6", 7, "duplicate"),
        (
            "        image: myapp:latest\n",
            "",
            16,
            "containers[0].image: is missing",
        ),
        ("myapp:latest", "--help", 17, "no name of an image"),
        ("512Mi", "512MB", 25, "no amount"),
        ("512Mi", "512m", 25, "thousandth"),
        ("512Mi", "128Mi", 21, "more than the limit"),
        (
            "nodeSelector:",
            "dnsConfig:",
            27,
            "spec.template.spec.dnsConfig: this field is not supported",
        ),
        (
            "      nodeSelector",
            "      hostNetwork: true\n      nodeSelector",
            27,
            "true is not supported",
        ),
        (
            "zone: distributed-cluster",
            "zone: 1",
            28,
            "put it in quotes",
        ),
        (
            "      app: distributed-app",
            "      app: other",
            8,
            "does not match",
        ),
        ("apps/v1", "extensions/v1beta1", 1, "only apps/v1"),
        (
            "kind: Service",
            "kind: StatefulSet",
            31,
            "StatefulSet is not supported",
        ),
        (
            "distributed-service",
            "\"a\\n  bind :22\"",
            33,
            "a name has",
        ),
        (
            "distributed-service",
            "a\n  namespace: a_b",
            34,
            "metadata.namespace: a name has",
        ),
        (
            "distributed-service",
            "a\n  annotations: {unum.io/balance: random}",
            34,
            "one of round-robin",
        ),
        (
            "targetPort: 8080",
            "protocol: UDP",
            39,
            "UDP is not supported",
        ),
        ("targetPort: 8080", "nodePort: 80", 39, "30000 to 32767"),
        (
            "  type",
            "  clusterIP: None\n  type",
            40,
            "needs the type ClusterIP",
        ),
    ] {
        let said = refusal(&WEB.replacen(right, wrong, 1));
        assert!(
            said.starts_with(&format!("f: line {line}: ")) && said.contains(cause),
            "{wrong}: {said}"
        );
    }
}

#[test]
fn no_path_leaves_its_volume() {
    assert!(refusal(&RICH.replace("subPath: SHAPE", "subPath: a/../..")).contains("relative path"));
    assert!(
        refusal(&RICH.replace("defaultMode: 0400", "items: [{key: a, path: /etc/passwd}]"))
            .contains("relative path")
    );
    assert!(refusal(&RICH.replace("SHAPE: round", "../a: b")).contains("a key is"));
}

#[test]
fn no_ingress_writes_to_haproxy_or_loses_a_protection() {
    assert_eq!(bodies(SHOP).len(), 10);
    for (right, wrong, cause) in [
        (
            "path: /cgi-bin/orders",
            "path: '/a } || { always_true'",
            "path: begins with",
        ),
        (
            "host: shop.example",
            "host: \"a\\n bind :22\"",
            "host: a name has",
        ),
        (
            "name: entrance",
            "name: a, annotations: {a.example/auth-type: basic}",
            "refuse requests",
        ),
        (
            "  rules:",
            "  tls: [{secretName: a}]\n  rules:",
            "only HTTP",
        ),
        ("{claimName: data}", "{}", "claimName: is missing"),
    ] {
        assert!(
            refusal(&SHOP.replacen(right, wrong, 1)).contains(cause),
            "{wrong}"
        );
    }
}

#[test]
fn a_bomb_is_refused() {
    let nested = |first: &str, levels| {
        (1..=levels).fold(format!("a0: &a0 {first}\n"), |all, at| {
            format!(
                "{all}a{at}: &a{at} [{}]\n",
                format!("*a{}, ", at - 1).repeat(9)
            )
        })
    };
    for text in [
        nested("lol", 12),
        nested(&"x".repeat(1 << 20), 3),
        "- ".repeat(10_000),
    ] {
        assert!(
            refusal(&text).contains("too large or too deep"),
            "{}",
            refusal(&text)
        );
    }
    assert!(refusal(&" ".repeat(MAX_BYTES + 1)).contains("4 MiB"));
}

#[test]
fn changed_manifests_do_no_harm() {
    let mut dice = fastrand::Rng::with_seed(1);
    let odd = [
        "",
        "null ",
        "[] ",
        "{} ",
        "-1 ",
        "\"\"\n",
        "99999999999\n",
        "\t",
        "*labels\n",
        "é\n",
        "[1]\n",
        "0\n",
    ];
    for seed in [WEB, SERVED, RICH, SHOP].repeat(400) {
        let mut words = Vec::from_iter(seed.split_inclusive([' ', '\n']));
        for _ in 0..dice.usize(1..3) {
            let at = dice.usize(..words.len());
            words[at] = dice
                .choice(if at.is_multiple_of(2) {
                    &odd[..]
                } else {
                    &words
                })
                .unwrap();
        }
        fuzz(words.concat().as_bytes());
    }
}

#[test]
fn what_would_mean_something_else_is_refused() {
    let pod = |more: &str| {
        WEB.replace(
            "      nodeSelector",
            &format!("      {more}\n      nodeSelector"),
        )
    };
    let volume = |source| pod(&format!("volumes: [{{name: a, {source}}}]"));
    let from = |source| {
        pod(&format!(
            "initContainers: [{{name: a, image: a, env: [{{name: A, valueFrom: {{{source}}}}}]}}]"
        ))
    };
    let required = |of, terms| {
        pod(&format!(
            "affinity: {{{of}Affinity: {{requiredDuringSchedulingIgnoredDuringExecution: {terms}}}}}"
        ))
    };
    let noted = |after: &str, blanks: usize, note| {
        WEB.replace(
            after,
            &format!("{after}\n{:blanks$}annotations: {{{note}}}", ""),
        )
    };
    for (text, cause) in [
        (
            noted("-service", 2, "a.io/load-balancer-type: Internal"),
            "only External",
        ),
        (volume("hostPath: {path: ''}"), "path: is missing"),
        (volume("secret: {secretName: null}"), "secretName: is"),
        (volume("nfs: {}"), "nfs: this field is not"),
        (from("secretKeyRef: {name: ''}"), "key: is missing"),
        (from("resourceFieldRef: {}"), "one source"),
        (required("node", "{nodeSelectorTerms: []}"), "Terms: is"),
        (
            required(
                "node",
                "{nodeSelectorTerms: [{matchExpressions: [{key: a}]}]}",
            ),
            "operator: is missing",
        ),
        (
            required("pod", "[{namespaceSelector: {}}]"),
            "namespaceSelector: this",
        ),
        (
            noted(
                "    metadata:",
                6,
                "container.apparmor.security.beta.kubernetes.io/a: localhost/a",
            ),
            "only runtime/default",
        ),
        (
            SHOP.replace(
                "{name: shop}",
                "{name: shop, annotations: {scheduler.alpha.kubernetes.io/node-selector: a=b}}",
            ),
            "a nodeSelector",
        ),
        (
            SHOP.replace("  rules:", "  ingressClassName: a-internal\n  rules:"),
            "an internal class",
        ),
        (
            SHOP.replace("  accessModes", "  storageClassName: ''\n  accessModes"),
            "a PersistentVolume that",
        ),
        (
            "{kind: PodDisruptionBudget, spec: {maxUnavailable: 0}}".into(),
            "all the same",
        ),
        (
            SHOP.replace(
                "orders, pathType: Prefix",
                ".+, pathType: ImplementationSpecific",
            ),
            "patterns",
        ),
        (
            SHOP.replace(
                "[{port: 5432}]",
                "[{port: 1, targetPort: 2}, {port: 2, targetPort: a}]\n  clusterIP: None",
            ),
            "would share",
        ),
        (
            SHOP.replace("ports: [{port: 5432}]", "clusterIP: None"),
            "even a headless",
        ),
        (volume("hostPath: {path: a}"), "the rest of this object"),
    ] {
        let said = refusal(&text);
        assert!(said.contains(cause), "{cause}: {said}");
    }
}

#[test]
fn port_443_is_not_guessed_to_have_http() {
    let text = WEB.replace("- port: 80", "- name: web\n    port: 443");
    assert!(!service::Service::of(&bodies(text)[1]).unwrap().ports[0].is_http);
}

#[test]
fn what_changes_nothing_here_is_accepted() {
    bodies(WEB.replace("  type", "  ipFamilyPolicy: PreferDualStack\n  type"));
    let udp = |text: &str| {
        text.replace(
            "containerPort: 8080}",
            "containerPort: 8080, protocol: UDP}",
        )
    };
    bodies(udp(&RICH.replace("unready, port: web", "unready, port: 1")));
    assert!(refusal(&udp(RICH)).contains("httpGet.port"));
    bodies(
        SHOP.replace(
            "{name: data, namespace",
            "{name: data, finalizers: [kubernetes.io/pvc-protection], namespace",
        )
        .replace("  accessModes", "  volumeName: pvc-1\n  accessModes"),
    );
}
