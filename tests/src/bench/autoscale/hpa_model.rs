//! A model of Kubernetes' Horizontal Pod Autoscaler under the benchmark's load. Kubernetes itself does not run.
//!
//! It decides every 15 s from CPU usage that is averaged over 15 s, with a tolerance of 10%, and with Skein's target of
//! 70%. The model favors it: pods start as fast as `docker run`, a request goes to the shortest queue, no work is wasted on
//! requests that time out, and a leader change takes no time. Usage cannot exceed the limit, so no rate limit applies.

use std::time::Duration;

use super::{Exchange, GAP, MAX_REPLICAS, Onset, SERVICE_TIME, figures, schedule};
use crate::http::TIMEOUT;

const PERIOD: Duration = Duration::from_secs(15);
const TARGET: f64 = 0.7;
const TOLERANCE: f64 = 1.1;
const HORIZON: Duration = Duration::from_mins(5);

struct Pod {
    ready_at: Duration,
    free_at: Duration,
    /// CPU time since the last sample, relative to the limit.
    busy: Duration,
    /// A sample counts if the pod was ready for all of it.
    usage: Option<f64>,
}

/// One round for each of several offsets between the load, the samples and the decisions.
pub(super) fn reactions(uses_cpu: bool, onset: Onset, start: Duration) -> Vec<[f64; 5]> {
    let offsets = [3, 1, 5].map(|sixths| PERIOD * sixths / 6);
    offsets
        .iter()
        .flat_map(|sample| offsets.map(|lag| react(uses_cpu, onset, start, *sample, *sample + lag)))
        .collect()
}

fn react(
    uses_cpu: bool,
    onset: Onset,
    start: Duration,
    mut sample_at: Duration,
    mut decide_at: Duration,
) -> [f64; 5] {
    let pod = |ready_at| Pod { ready_at, free_at: ready_at, busy: Duration::ZERO, usage: None };
    let calm = PERIOD.saturating_sub(sample_at).mul_f64(SERVICE_TIME.div_duration_f64(GAP * 10));
    let mut pods =
        vec![if onset == Onset::FromStart { pod(start) } else { Pod { busy: calm, ..pod(Duration::ZERO) } }];
    let mut exchanges = Vec::new();
    for now in schedule(GAP, HORIZON) {
        if now >= sample_at && uses_cpu {
            sample_at += PERIOD;
            for pod in &mut pods {
                let usage = std::mem::take(&mut pod.busy).div_duration_f64(PERIOD).min(1.0);
                pod.usage = (pod.ready_at.is_zero() || pod.ready_at + PERIOD <= now).then_some(usage);
            }
        }
        if now >= decide_at {
            decide_at += PERIOD;
            // Pods without a sample count as idle.
            let needed = pods.iter().filter_map(|pod| pod.usage).sum::<f64>() / TARGET;
            let grows = needed > pods.len() as f64 * TOLERANCE;
            while grows && (pods.len() as f64) < needed && pods.len() < MAX_REPLICAS {
                pods.push(pod(now + start));
            }
        }
        let usable = pods
            .iter_mut()
            .enumerate()
            .filter(|(_, pod)| pod.ready_at <= now && pod.free_at + SERVICE_TIME <= now + TIMEOUT);
        let response = usable.min_by_key(|(_, pod)| pod.free_at).map(|(number, pod)| {
            (pod.free_at, pod.busy) = (pod.free_at.max(now) + SERVICE_TIME, pod.busy + SERVICE_TIME);
            (pod.free_at, number.to_string())
        });
        exchanges.push(Exchange { sent: now, response });
    }
    figures(&exchanges, pods.len() as f64)
}
