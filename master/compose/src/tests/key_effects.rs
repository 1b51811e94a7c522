//! Shows that each Compose key is applied, rejected, or without effect on access and data, in both dialects.
//!
//! A file with the key is compared with the same file without it. The masters decide whether they can apply a spec; see
//! `master/tests/cluster/stacks.rs`.

use std::collections::BTreeSet;

use super::{document::PARTS, *};
use crate::{keys::KeySupport, project::ProjectOptions, stack::preparation::DeploymentFacts};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Applied,
    Rejected,
    /// The deployment is the same, and there is no message.
    NoEffect,
    /// The deployment is the same, but there is a warning. No key may have this outcome.
    Dropped,
}

/// The part of the file, as in [`PARTS`]; the keys of the service `web` and of the top level, with `@` in that part; the
/// entries that are there unless a case replaces them; and the cases.
///
/// A case is applied, unless it starts with `!` (rejected) or `~` (no effect). `~+` has no effect only in stacks.
/// A key that is always rejected needs no case.
type Group = (&'static str, &'static str, &'static str, &'static str, &'static str);

const DECLARED: &str = "networks: { n: {} }, volumes: { v: {}, w: {} }, configs: { c: { content: x }, d: { content: y } }, \
    secrets: { s: { file: app.env }, t: { file: app.env } }";
const UPDATE: &str = "delay: 1s; failure_action: continue; max_failure_ratio: 0.5; monitor: 7s; order: start-first; parallelism: 3";
const HOOK: &str = "command: y; environment: { A: b }; user: u; working_dir: /w";
const FILE_MOUNT: &str = "gid: 1; mode: 0400; target: /t; uid: 1";

#[rustfmt::skip]
const GROUPS: &[Group] = &[
    ("", "", "@", "",
        "~ version: '3.8'; name: other; volumes: { v: {} }; networks: { default: { name: m } }; include: [other.yaml]
         configs: { c: { content: x } }; secrets: { s: { file: app.env } }"),
    ("services.NAME.", "@", DECLARED, "mem_limit: 64m",
        "attach: false; build: /src; cap_add: [NET_ADMIN]; cap_drop: [ALL]; command: x; configs: [c]; container_name: main
         cpu_quota: 50000; cpu_shares: 512; cpus: 1; cpuset: '0'; depends_on: [db]; deploy: { replicas: 2 }
         devices: [/dev/a]; dns: 192.0.2.1; dns_opt: [use-vc]; dns_search: [a]; entrypoint: x; env_file: app.env
         environment: { A: b }; expose: ['80']; extends: db; extra_hosts: [a=192.0.2.1]; gpus: all; group_add: [staff]
         healthcheck: { test: x }; hostname: h; image: b; init: true; ipc: host; label_file: app.env; labels: { a: b }
         links: ['db:x']; logging: { driver: none }; mem_limit: 32m; mem_reservation: 32m; mem_swappiness: 10
         memswap_limit: 128m; networks: [n]; oom_score_adj: 5; pids_limit: 100; platform: linux/arm64
         post_start: [{ command: x }]; pre_start: [{ command: x }]; pre_stop: [{ command: x }]; privileged: true
         profiles: [x]; pull_policy: always; read_only: true; restart: 'no'; runtime: runsc; scale: 2; secrets: [s]
         shm_size: 1m; stdin_open: true; stop_grace_period: 3s; stop_signal: SIGINT; sysctls: { net.core.somaxconn: 1 }
         tty: true; ulimits: { nproc: 100 }; user: u; volumes: ['v:/t']; volumes_from: [db]; working_dir: /w
         network_mode: host; network_mode: none; network_mode: 'service:db'; ! network_mode: other
         pid: host; pid: 'service:db'; ! pid: 'service:gone'; ! ipc: 'service:db'; ! ipc: none; ~ ipc: shareable
         security_opt: [no-new-privileges]; security_opt: [apparmor=strict]; ! security_opt: [seccomp=strict.json]
         ! devices: [a.com/gpu=all]; ! shm_size: much
         ~ cgroup: private; ! cgroup: host; ~ cgroupns_mode: private; ! cgroupns_mode: host
         ~ userns_mode: host; ! userns_mode: keep-id
         ~ annotations: { a: b }; ~ isolation: default; ~ pull_refresh_after: 1h
         ~+ develop: { watch: [{ action: rebuild, path: /src }] }"),
    ("services.NAME.", "@", "", "cpu_quota: 50000; ports: ['8080:80']; tmpfs: /t; volumes: ['/a:/a']",
        "cpu_period: 50000; ports: ['10.7.0.1:8080:80']; ports: ['203.0.113.5:8080:80']; ports: ['127.0.0.1:8080:80']
         tmpfs: '/t:ro'; ~ tmpfs: '/t:noexec'; ! tmpfs: '/t:noswap'; ~ volumes: ['/a:/a:z']; ! network_mode: none"),
    ("services.NAME.", "@", DECLARED, "networks: [n]", "! network_mode: host"),
    ("services.NAME.", "@", "", "deploy: { restart_policy: { condition: any } }", "~ restart: always; ! restart: 'no'"),
    ("build.", "build: { @ }", DECLARED, "context: /src",
        "additional_contexts: { a: /b }; args: { A: b }; cache_from: [x]; cache_to: [x]; context: /other; dockerfile: x
         dockerfile_inline: x; extra_hosts: [a=192.0.2.1]; labels: { a: b }; network: none; no_cache: true
         platforms: [linux/arm64]; pull: true; secrets: [s]; shm_size: 1m; ssh: [default]; tags: [x]; target: x
         ulimits: { nofile: 100 }; ~ isolation: default; ~ provenance: true; ~ sbom: true"),
    ("deploy.", "deploy: { @ }", "", "",
        "endpoint_mode: dnsrr; labels: { a: b }; mode: global; placement: { max_replicas_per_node: 1 }; replicas: 2
         resources: { limits: { memory: 64m } }; restart_policy: { condition: none }; rollback_config: { delay: 1s }
         update_config: { delay: 1s }"),
    ("deploy.placement.", "deploy: { placement: { @ } }", "", "",
        "constraints: [node.labels.a == b]; max_replicas_per_node: 1; preferences: [{ spread: node.labels.a }]"),
    ("deploy.placement.preferences[].", "deploy: { placement: { preferences: [{ @ }] } }", "", "spread: node.labels.a",
        "spread: node.labels.b"),
    ("deploy.resources.limits.", "deploy: { resources: { limits: { @ } } }", "", "", "cpus: 1; memory: 64m; pids: 100"),
    ("deploy.resources.reservations.", "deploy: { resources: { reservations: { @ } } }", "", "",
        "cpus: 1; memory: 64m; devices: [{ count: 1 }]
         generic_resources: [{ discrete_resource_spec: { kind: fpga, value: 1 } }]"),
    ("deploy.restart_policy.", "deploy: { restart_policy: { @ } }", "", "max_attempts: 1",
        "condition: on-failure; delay: 3s; max_attempts: 2; window: 1m"),
    ("deploy.update_config.", "deploy: { update_config: { @ } }", "", "", UPDATE),
    ("deploy.rollback_config.", "deploy: { rollback_config: { @ } }", "", "", UPDATE),
    ("depends_on.NAME.", "depends_on: { db: { @ } }", "", "", "condition: service_healthy; required: false; ~+ restart: true"),
    ("develop.", "develop: { @ }", "", "", "~+ watch: [{ action: rebuild, path: /src }]"),
    ("develop.watch[].", "develop: { watch: [{ @ }] }", "", "action: sync+exec; path: /src; target: /t; exec: { command: x }",
        "~+ action: rebuild; ~+ exec: { command: y }; ~+ ignore: x; ~+ include: x; ~+ initial_sync: true; ~+ path: /other
         ~+ target: /u"),
    ("env_file[].", "env_file: [{ @ }]", "", "path: app.env", "path: sub/app.env; ~+ format: raw"),
    ("env_file[].", "env_file: [{ @ }]", "", "path: gone.env; required: false", "! required: true"),
    ("include[].", "", "include: [{ @ }]", "path: other.yaml", "env_file: app.env; path: sub/other.yaml; project_directory: sub"),
    ("extends.", "extends: { @ }", "", "file: other.yaml; service: first", "file: sub/other.yaml; service: second"),
    ("devices[].", "devices: [{ @ }]", "", "source: /dev/a; target: /dev/b", "permissions: r; source: /dev/c; target: /dev/c"),
    ("pre_start[].", "pre_start: [{ @ }]", "", "command: x", HOOK),
    ("pre_start[].", "pre_start: [{ @ }]", "", "command: x", "image: b"),
    ("post_start[].", "post_start: [{ @ }]", "", "command: x", HOOK),
    ("pre_stop[].", "pre_stop: [{ @ }]", "", "command: x", HOOK),
    ("gpus[].", "gpus: [{ @ }]", "", "", "count: 2; device_ids: [a, b]; ~ driver: nvidia; ~ capabilities: [gpu]"),
    ("healthcheck.", "healthcheck: { @ }", "", "",
        "disable: true; interval: 7s; retries: 7; start_interval: 1s; start_period: 7s; test: x; timeout: 7s"),
    ("logging.", "logging: { @ }", "", "driver: local", "driver: none; options: { max-file: 2 }"),
    ("ports[].", "ports: [{ @ }]", "", "target: 80; published: 8080",
        "host_ip: 203.0.113.5; mode: host; protocol: udp; published: 8081; target: 81; ~ app_protocol: http; ~ name: x"),
    ("services.NAME.volumes[].", "volumes: [{ @ }]", DECLARED, "type: volume; source: v; target: /t",
        "read_only: true; source: w; target: /u; volume: { nocopy: true }; ~ consistency: cached"),
    ("services.NAME.volumes[].", "volumes: [{ @ }]", "", "type: tmpfs; target: /t", "type: volume; tmpfs: { size: 1m }"),
    ("services.NAME.volumes[].", "volumes: [{ @ }]", "", "type: bind; source: /a; target: /t", "bind: { propagation: slave }"),
    ("services.NAME.volumes[].bind.", "volumes: [{ type: bind, source: /a, target: /t, bind: { @ } }]", "", "",
        "create_host_path: true; propagation: slave; ~ selinux: z"),
    ("services.NAME.volumes[].volume.", "volumes: [{ source: v, target: /t, volume: { @ } }]", DECLARED, "",
        "labels: { a: b }; nocopy: true; subpath: x"),
    ("services.NAME.volumes[].tmpfs.", "volumes: [{ type: tmpfs, target: /t, tmpfs: { @ } }]", "", "", "mode: 0700; size: 1m"),
    ("services.NAME.configs[].", "configs: [{ @ }]", DECLARED, "source: c", FILE_MOUNT),
    ("services.NAME.configs[].", "configs: [{ @ }]", DECLARED, "source: c", "source: d"),
    ("services.NAME.secrets[].", "secrets: [{ @ }]", DECLARED, "source: s", FILE_MOUNT),
    ("services.NAME.secrets[].", "secrets: [{ @ }]", DECLARED, "source: s", "source: t"),
    ("services.NAME.networks.NAME.", "networks: { n: { @ } }, dns: [192.0.2.1, 'fd00::1']", DECLARED, "",
        "aliases: [x]; ~ gw_priority: 1; ~ priority: 1; ~ ipv4_address: 192.0.2.2; ! ipv4_address: 192.0.2.1
         ~ ipv6_address: 'fd00::2'; ! ipv6_address: 'fd00::1'"),
    ("configs.NAME.", "configs: [c]", "configs: { c: { @ } }", "content: x",
        "content: y; labels: { a: b }; name: m; template_driver: golang"),
    ("configs.NAME.", "configs: [c]", "configs: { c: { @ } }", "environment: TAG", "environment: HOME"),
    ("configs.NAME.", "configs: [c]", "configs: { c: { @ } }", "file: app.env", "file: sub/app.env"),
    ("configs.NAME.", "configs: [c]", "configs: { c: { @ } }", "external: true", "external: { name: m }"),
    ("secrets.NAME.", "secrets: [s]", "secrets: { s: { @ } }", "file: app.env", "file: sub/app.env; labels: { a: b }; name: m"),
    ("secrets.NAME.", "secrets: [s]", "secrets: { s: { @ } }", "environment: TAG", "environment: HOME"),
    ("secrets.NAME.", "secrets: [s]", "secrets: { s: { @ } }", "external: true", "external: { name: m }"),
    ("networks.NAME.", "networks: [n], command: ping 172.28.0.1", "networks: { n: { @ } }", "",
        "enable_ipv6: true; external: true; internal: true; name: m; ~ attachable: true; ~ labels: { a: b }
         ~ driver: overlay; ! driver: macvlan; ~ enable_ipv4: true; ! enable_ipv4: false
         ~ driver_opts: { com.docker.network.driver.mtu: 1400 }; ! driver_opts: { encrypted: '' }
         ! driver_opts: { com.docker.network.bridge.host_binding_ipv4: 127.0.0.1 }
         ~ driver_opts: { com.docker.network.bridge.host_binding_ipv4: 0.0.0.0 }
         ~ driver_opts: { com.docker.network.bridge.enable_icc: 'true' }
         ! driver_opts: { com.docker.network.bridge.enable_icc: 'false' }
         ~ ipam: { config: [{ subnet: 172.29.0.0/16 }] }; ! ipam: { config: [{ subnet: 172.28.0.0/16 }] }"),
    ("volumes.NAME.", "volumes: ['v:/t']", "volumes: { v: { @ } }", "",
        "driver: x; driver_opts: { type: tmpfs }; external: true; labels: { a: b }; name: m"),
];

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let text = if path.ends_with("sub/app.env") {
        "B=1\n"
    } else if path.ends_with("app.env") {
        "A='1'\nVERSION=2\n"
    } else if path.ends_with("other.yaml") {
        "services: { first: { image: 'a:${VERSION:-1}', env_file: app.env }, second: { image: a, user: u } }"
    } else {
        return Err(io::ErrorKind::NotFound.into());
    };
    Ok(text.into())
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split([';', '\n']).map(str::trim).filter(|entry| !entry.is_empty())
}

fn key_of(entry: &str) -> &str {
    entry.split_once(':').map_or(entry, |(key, _)| key)
}

fn file((_, service, top, base, _): &Group, entry: &str) -> String {
    let all = entries(base).filter(|other| key_of(other) != key_of(entry)).chain(entries(entry));
    format!(
        "{{ x-a: &a {{ image: a }}, services: {{ db: {{ <<: *a, volumes: [/d] }}, web: {{ <<: *a, {service} }} }}, {top} }}"
    )
    .replace('@', &Vec::from_iter(all).join(", "))
}

/// Returns everything that the commands use, and the warnings.
fn deployment(text: String, is_project: bool) -> Result<(String, BTreeSet<String>), String> {
    let input = ComposeInput {
        files: &[ComposeSource { name: "compose.yaml".to_owned(), text }],
        folder: Path::new("/srv/shop"),
        stack: None,
        environment: &environment(),
        read_file: &read_file,
    };
    let result = if is_project { project::read(&input, &ProjectOptions::default()) } else { read(&input) };
    let mut stack = result.map_err(|found| lines(&found))?;
    let mut warnings = std::mem::take(&mut stack.warnings);
    stack.adapt(&DeploymentFacts::default(), &mut warnings).map_err(|found| lines(&found))?;
    if let Some(error) = stack.services.iter().find_map(|one| one.build.as_ref()?.errors.first()) {
        return Err(error.clone());
    }
    let services = Vec::from_iter(
        stack.services.iter().map(|one| (&one.spec, &one.build, &one.watch, &one.restarts_with)),
    );
    let files = Vec::from_iter(
        stack.configs.iter().chain(&stack.secrets).map(|one| (&one.spec, &one.spec.content[..])),
    );
    let effect = format!("{:?}", (services, files, &stack.volumes, stack.attaches("web")));
    Ok((effect, warnings.into_iter().map(|one| one.message).collect()))
}

/// The entry of a case, and its outcome in a stack and in a project.
fn parse(case: &str) -> (&str, [Outcome; 2]) {
    use Outcome::{Applied, NoEffect, Rejected};
    match case.split_once(' ') {
        Some(("!", entry)) => (entry, [Rejected, Rejected]),
        Some(("~", entry)) => (entry, [NoEffect, NoEffect]),
        Some(("~+", entry)) => (entry, [NoEffect, Applied]),
        _ => (case, [Applied, Applied]),
    }
}

fn mismatches(group: &Group, case: &str) -> Vec<String> {
    let ((entry, expected), mut found) = (parse(case), Vec::new());
    for (is_project, expected) in [false, true].into_iter().zip(expected) {
        let (outcome, details) = match [file(group, ""), file(group, entry)]
            .map(|text| deployment(text, is_project))
        {
            [Err(error), _] => (None, error),
            [_, Err(error)] => (Some(Outcome::Rejected), error),
            [Ok((before, _)), Ok((after, _))] if before != after => (Some(Outcome::Applied), String::new()),
            [Ok((_, before)), Ok((_, after))] if after.is_subset(&before) => {
                (Some(Outcome::NoEffect), String::new())
            }
            [_, Ok((_, warnings))] => (Some(Outcome::Dropped), format!("{warnings:?}")),
        };
        if outcome != Some(expected) {
            found.push(format!(
                "{}{entry} (project: {is_project}): {outcome:?}, not {expected:?}: {details}",
                group.0
            ));
        }
    }
    found
}

#[test]
fn every_key_is_applied_rejected_or_without_effect_in_both_dialects() {
    let mut wrong = Vec::new();
    for group in GROUPS {
        wrong.extend(entries(group.4).flat_map(|case| mismatches(group, case)));
    }
    for (part, keys) in PARTS {
        let groups = Vec::from_iter(GROUPS.iter().filter(|group| group.0 == part));
        let covered = BTreeSet::from_iter(
            groups.iter().flat_map(|group| entries(group.4)).map(|case| key_of(parse(case).0)),
        );
        // Every case has `services`, and `x-skein` has tests of its own.
        for (key, support) in keys.iter().filter(|(key, _)| !["services", "x-skein"].contains(key)) {
            if matches!(support, KeySupport::Refused(_)) {
                wrong.extend(mismatches(groups[0], &format!("! {key}: x")));
            } else if !covered.contains(key) {
                wrong.push(format!("{part}{key} has no case"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
