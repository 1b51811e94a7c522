//! The same metrics under their kube-state-metrics names. A replicated service appears as a Deployment, a global
//! service as a DaemonSet, a stack as a namespace, and an instance as a pod with one container.

use skein_common::{
    instance::{Instance, InstancePhase},
    metric::{MetricLabels, catalogue::DEFAULT_NAMESPACE},
    service::{ServiceMode, ServiceSpec, rollout::RolloutPhase},
};
use skein_master_state::{state::Service, status::ServiceStatus};

use super::{ClusterFacts, SampleCollector, cores};
use crate::series::INSTANCE_LABEL;

fn namespace(spec: &ServiceSpec) -> MetricLabels {
    let stack = if spec.stack().is_empty() { DEFAULT_NAMESPACE } else { spec.stack() };
    MetricLabels::from([("namespace", stack)])
}

pub(super) fn write(samples: &mut SampleCollector, service: &Service, status: &ServiceStatus) {
    let spec = &service.spec;
    let namespace = namespace(spec);
    match spec.mode {
        ServiceMode::Replicated { replicas } => {
            let replicas = if service.is_stopped() { 0 } else { replicas };
            let labels = namespace.with("deployment", &spec.name);
            let paused =
                service.rollout.as_ref().is_some_and(|rollout| rollout.phase == RolloutPhase::Paused);
            samples.count("kube_deployment_spec_replicas", &labels, replicas.into());
            samples.put_bool("kube_deployment_spec_paused", &labels, paused);
            samples.count("kube_deployment_status_replicas", &labels, status.running.into());
            samples.count("kube_deployment_status_replicas_ready", &labels, status.ready.into());
            samples.count("kube_deployment_status_replicas_available", &labels, status.ready.into());
            let missing = u64::from(replicas).saturating_sub(status.ready.into());
            samples.count("kube_deployment_status_replicas_unavailable", &labels, missing);
            samples.count("kube_deployment_status_replicas_updated", &labels, status.updated.into());
            samples.count("kube_deployment_metadata_generation", &labels, service.generation.0);
        }
        ServiceMode::Global => {
            let labels = namespace.with("daemonset", &spec.name);
            samples.count(
                "kube_daemonset_status_desired_number_scheduled",
                &labels,
                status.expected().into(),
            );
            samples.count("kube_daemonset_status_number_ready", &labels, status.ready.into());
        }
        ServiceMode::Job { .. } | ServiceMode::GlobalJob => {}
    }
    if let Some(policy) = &spec.autoscale {
        let labels = namespace.with("horizontalpodautoscaler", &spec.name);
        samples.count("kube_horizontalpodautoscaler_spec_min_replicas", &labels, policy.min.into());
        samples.count("kube_horizontalpodautoscaler_spec_max_replicas", &labels, policy.max.into());
        samples.count(
            "kube_horizontalpodautoscaler_status_desired_replicas",
            &labels,
            status.expected().into(),
        );
        samples.count("kube_horizontalpodautoscaler_status_current_replicas", &labels, status.running.into());
    }
}

/// Writes every state, with 1 for the current one and 0 for the others, so that leaving a state is visible.
fn write_status(samples: &mut SampleCollector, instance: &Instance, pod: &MetricLabels) {
    let (phase, ready) = match instance.observed.progress.phase {
        _ if instance.lost => ("Unknown", "unknown"),
        phase if phase.is_running() => ("Running", if instance.is_ready() { "true" } else { "false" }),
        InstancePhase::Stopped => ("Succeeded", "false"),
        InstancePhase::Failed | InstancePhase::Rejected => ("Failed", "false"),
        _ => ("Pending", "false"),
    };
    for one in ["Pending", "Running", "Succeeded", "Failed", "Unknown"] {
        samples.put_bool("kube_pod_status_phase", &pod.with("phase", one), one == phase);
    }
    for one in ["true", "false", "unknown"] {
        samples.put_bool("kube_pod_status_ready", &pod.with("condition", one), one == ready);
    }
}

pub(super) fn write_instance(samples: &mut SampleCollector, facts: &ClusterFacts<'_>, instance: &Instance) {
    let Some(spec) = facts.state.spec_of(instance) else { return };
    let id = instance.id.to_string();
    let pod = namespace(spec)
        .with("pod", facts.state.instance_name(instance))
        .with("uid", &id)
        .with(INSTANCE_LABEL, id);
    let node = instance.node.map(|node| facts.state.node_name(node)).unwrap_or_default();
    if instance.node.is_some() {
        samples.put("kube_pod_info", &pod.with("node", &node), 1.0);
    }
    write_status(samples, instance, &pod);
    let container = pod.with("container", &spec.name);
    let restarts = instance.observed.progress.attempt.saturating_sub(1);
    samples.count("kube_pod_container_status_restarts_total", &container, restarts.into());
    if instance.occupies().is_none() {
        return;
    }
    let (cpu, memory) = (
        container.with("node", &node).with("resource", "cpu").with("unit", "core"),
        container.with("node", &node).with("resource", "memory").with("unit", "byte"),
    );
    for (name, of) in [
        ("kube_pod_container_resource_requests", spec.resources.reservation),
        ("kube_pod_container_resource_limits", spec.resources.limit),
    ] {
        if of.cpu_millis > 0 {
            samples.put(name, &cpu, cores(of.cpu_millis));
        }
        if of.memory_bytes > 0 {
            samples.count(name, &memory, of.memory_bytes);
        }
    }
}
