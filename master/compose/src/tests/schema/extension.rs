//! The syntax of each value in `x-skein`. Keys with the same syntax share a row.

use Syntax::{Choice, Either, Integer, List, Map, OneOrMore, Scalar, Section};

use crate::keys::{self, KeyTable};

pub enum Syntax {
    /// Refers to one of the schema's shared definitions.
    Scalar(&'static str),
    /// The minimum and the maximum.
    Integer(u32, u32),
    /// Keywords, separated by spaces.
    Choice(&'static str),
    /// The parser's keys, and the syntax of each.
    Section(KeyTable, &'static [(&'static str, Syntax)]),
    /// A map whose keys the user chooses.
    Map(&'static Syntax),
    List(&'static Syntax),
    OneOrMore(&'static Syntax),
    Either(&'static Syntax, &'static Syntax),
}

const TEXT: Syntax = Scalar("text");
const FLAG: Syntax = Scalar("flag");
const NUMBER: Syntax = Scalar("number");
const FRACTION: Syntax = Scalar("fraction");
const PERCENT: Syntax = Scalar("percent");
const DURATION: Syntax = Scalar("duration");
const BYTES: Syntax = Scalar("bytes");
const COUNT: Syntax = Integer(0, u32::MAX);
const POSITIVE: Syntax = Integer(1, u32::MAX);
const PORT: Syntax = Integer(1, 65_535);
const TEXTS: Syntax = OneOrMore(&TEXT);
const PAIRS: Syntax = Either(&Map(&TEXT), &List(&TEXT));

pub const TOP: Syntax =
    Section(keys::TOP_EXTENSION, &[("availability", Choice("standard high")), ("updates", UPDATES)]);

pub const EXTENSION: Syntax = Section(
    keys::EXTENSION,
    &[
        ("affinity anti_affinity", OneOrMore(&Either(&TEXT, &AFFINITY))),
        ("autoscale", AUTOSCALE),
        ("backup", Either(&Either(&FLAG, &CRON), &BACKUP)),
        ("balance", BALANCE),
        ("canary", Either(&COUNT, &CANARY)),
        ("data", Section(keys::DATA, &[("disposable shared", TEXTS), ("failover_after", DURATION)])),
        ("devices", Map(&Either(&NUMBER, &DEVICE))),
        ("disruption", Section(keys::DISRUPTION, &[("max_unavailable min_available", COUNT)])),
        ("job", JOB),
        ("judge_traffic needs_internet", FLAG),
        ("monitoring", Section(keys::MONITORING, &[("interval", DURATION)])),
        ("priority", Integer(0, 100)),
        ("probes", Section(keys::PROBES, &[("liveness readiness startup", PROBE)])),
        ("progress_deadline", DURATION),
        ("restart", Section(keys::BACKOFF, &[("max_delay reset_after unhealthy_after", DURATION)])),
        ("routes", List(&ROUTE)),
        ("schedule", Either(&CRON, &SCHEDULE)),
        ("send_files", FLAG),
        ("sizing", Section(keys::SIZING, &[("auto", FLAG), ("max min", SIZE)])),
        ("spread", OneOrMore(&Either(&TOPOLOGY, &SPREAD))),
        ("strategy", Choice("spread binpack balanced")),
        ("tolerations", TEXTS),
        ("updates", UPDATES),
    ],
);

const UPDATE_MODE: Syntax = Choice("auto notify off");
const UPDATES: Syntax = Either(
    &UPDATE_MODE,
    &Section(
        keys::UPDATES,
        &[("min_age", DURATION), ("mode", UPDATE_MODE), ("schedule", CRON), ("time_zone", TEXT)],
    ),
);

const TOPOLOGY: Syntax = Either(&Choice("node node.pool node.labels.zone"), &TEXT);
const AFFINITY: Syntax =
    Section(keys::AFFINITY, &[("across", TOPOLOGY), ("service", TEXT), ("weight", Integer(1, 100))]);
const SPREAD: Syntax =
    Section(keys::SPREAD, &[("across", TOPOLOGY), ("max_skew", POSITIVE), ("min_domains", COUNT)]);
const DEVICE: Syntax = Section(keys::DEVICE, &[("count", POSITIVE), ("models", TEXTS), ("share", FRACTION)]);
const SIZE: Syntax = Section(keys::SIZE, &[("cpus", NUMBER), ("memory", BYTES)]);
const CANARY: Syntax = Section(keys::CANARY, &[("instances", COUNT), ("promote", Choice("manual auto"))]);

const PROBE: Syntax = Section(
    keys::PROBE,
    &[
        ("exec", TEXTS),
        ("grpc", Either(&PORT, &Section(keys::PROBE_GRPC, &[("port", PORT), ("service", TEXT)]))),
        ("http", Either(&PORT, &PROBE_HTTP)),
        ("interval start_interval start_period timeout", DURATION),
        ("retries successes", POSITIVE),
        ("tcp", PORT),
    ],
);
const PROBE_HTTP: Syntax = Section(keys::PROBE_HTTP, &[("headers", PAIRS), ("path", TEXT), ("port", PORT)]);

const JOB: Syntax = Section(
    keys::JOB,
    &[("active_deadline ttl_after_finished", DURATION), ("backoff_limit parallelism", COUNT), ("gang", FLAG)],
);
const CRON: Syntax = Either(&Choice("@hourly @daily @weekly @monthly"), &TEXT);
const SCHEDULE: Syntax = Section(
    keys::SCHEDULE,
    &[
        ("concurrency", Choice("allow forbid replace")),
        ("cron", CRON),
        ("keep_completed keep_failed", COUNT),
        ("missed", Choice("run_once skip")),
        ("starting_deadline", DURATION),
        ("suspend", FLAG),
        ("time_zone", TEXT),
    ],
);

const BACKUP: Syntax = Section(
    keys::BACKUP,
    &[
        ("check dump exclude hold load volumes", TEXTS),
        ("fence pause stop", FLAG),
        ("keep", Section(keys::BACKUP_KEEP, &[("daily last monthly weekly", COUNT)])),
        ("on_node_loss", Either(&Choice("wait restore"), &NODE_LOSS)),
        ("schedule", CRON),
        ("time_zone", TEXT),
        ("timeout", DURATION),
    ],
);
const NODE_LOSS: Syntax = Section(keys::NODE_LOSS, &[("max_age restore_after", DURATION)]);

const BALANCE: Syntax = Section(
    keys::BALANCE,
    &[
        ("access_log keep_client_address send_proxy", FLAG),
        ("affinity slow_start", DURATION),
        ("algorithm", Choice("least_requests adaptive round_robin weighted random consistent_hash")),
        ("canary_share", FRACTION),
        ("check", Either(&TEXT, &ACTIVE_CHECK)),
        ("ejection", Section(keys::EJECTION, &[("failures", COUNT), ("time", DURATION)])),
        ("forwarded_from proxy_from", TEXTS),
        ("hash_by", Either(&Choice("source path"), &Section(keys::HASH_BY, &[("cookie header", TEXT)]))),
        ("max_body", BYTES),
        ("max_connections max_in_flight max_pending retries", COUNT),
        ("mode", Choice("tcp http kernel")),
        ("ports", List(&PORT_PROTOCOL)),
        ("prefer", Choice("local-node same-zone")),
        ("timeouts", Section(keys::TIMEOUTS, &[("connect drain hold idle request", DURATION)])),
        ("upstream", UPSTREAM),
        ("weights", List(&Section(keys::NODE_WEIGHT, &[("label", TEXT), ("weight", COUNT)]))),
        ("zone_label", TEXT),
    ],
);
const UPSTREAM: Syntax = Choice("http1 h2c https h2");
const ACTIVE_CHECK: Syntax =
    Section(keys::ACTIVE_CHECK, &[("fall rise", POSITIVE), ("interval timeout", DURATION), ("path", TEXT)]);
const PORT_PROTOCOL: Syntax =
    Section(keys::PORT_PROTOCOL, &[("mode", Choice("tcp http")), ("port", PORT), ("upstream", UPSTREAM)]);

const ROUTE: Syntax = Section(
    keys::ROUTE,
    &[
        ("allow_from", TEXTS),
        ("auth", Section(keys::ROUTE_AUTH, &[("basic forward", TEXT), ("copy", TEXTS)])),
        ("compress strip_path", FLAG),
        ("headers", Section(keys::ROUTE_HEADERS, &[("request response", PAIRS)])),
        ("host path redirect_to", TEXT),
        ("listen port", PORT),
        ("rate_limit", Section(keys::ROUTE_RATE_LIMIT, &[("burst requests", POSITIVE), ("per", DURATION)])),
        ("timeouts", Section(keys::ROUTE_TIMEOUTS, &[("request", DURATION)])),
        ("tls", Either(&Either(&Choice("auto passthrough"), &TEXT), &ROUTE_TLS)),
    ],
);
const ROUTE_TLS: Syntax =
    Section(keys::ROUTE_TLS, &[("certificate key", TEXT), ("redirect", Either(&FLAG, &PORT))]);

const AUTOSCALE: Syntax = Section(
    keys::AUTOSCALE,
    &[
        ("activation min", COUNT),
        ("alpha beta capacity", NUMBER),
        ("burst", Either(&Scalar("off"), &BURST)),
        ("combine", Choice("max weighted")),
        ("cooldown warm_up", DURATION),
        ("down up", SCALE_RULES),
        ("floors", OneOrMore(&FLOOR)),
        ("forecast", FORECAST),
        ("max", POSITIVE),
        ("mode", Choice("hybrid reactive predictive schedule off")),
        ("targets", TARGETS),
        ("tolerance", Either(&PERCENT, &Section(keys::AUTOSCALE_TOLERANCE, &[("down up", PERCENT)]))),
    ],
);
const BURST: Syntax = Section(keys::BURST, &[("threshold", PERCENT), ("window", DURATION)]);
const FLOOR: Syntax =
    Section(keys::FLOOR, &[("cron", CRON), ("for", DURATION), ("min", COUNT), ("time_zone", TEXT)]);
const FORECAST: Syntax =
    Section(keys::FORECAST, &[("horizon", DURATION), ("only", FLAG), ("quantile", FRACTION)]);
const SCALE_RULES: Syntax = Section(
    keys::SCALE_RULES,
    &[("policies", OneOrMore(&RATE_POLICY)), ("select", Choice("max min disabled")), ("window", DURATION)],
);
const RATE_POLICY: Syntax =
    Section(keys::RATE_POLICY, &[("instances", POSITIVE), ("percent", PERCENT), ("period", DURATION)]);
const TARGETS: Syntax = Section(
    keys::AUTOSCALE_TARGETS,
    &[
        ("cpu load memory", PERCENT),
        ("cpu_cores in_flight requests", NUMBER),
        ("external", OneOrMore(&EXTERNAL_TARGET)),
        ("latency_p95", DURATION),
    ],
);
const EXTERNAL_TARGET: Syntax = Section(
    keys::EXTERNAL_TARGET,
    &[
        ("average_value value", NUMBER),
        ("grpc", Section(keys::GRPC_SOURCE, &[("address query", TEXT)])),
        ("json", Section(keys::JSON_SOURCE, &[("pointer url", TEXT)])),
        ("name", TEXT),
        ("prometheus", Section(keys::PROMETHEUS_SOURCE, &[("query url", TEXT)])),
    ],
);
