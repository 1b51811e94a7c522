//! Decodes write requests into validated values, and reports all violations at once.
//!
//! Invariant: returned values are completely validated; nothing here reads the state.

use std::{collections::HashMap, sync::Arc};

use skein_common::{
    InstanceId, Revision, Violations,
    cluster::ClusterConfig,
    service::{Generation, OneOff, ServiceSpec, rollout::RolloutControl},
};
use skein_proto::v1;

use super::{
    field_mask::MaskedFields,
    write::{RequestValidator, WriteOptions},
};

type DecodeResult<T> = Result<T, Violations>;

/// Unwraps a value that `RequestValidator` has validated. It cannot be missing, because `RequestValidator::write` would have rejected it.
fn present<T>(value: Option<T>) -> DecodeResult<T> {
    value.ok_or_else(Violations::default)
}

pub fn create_service(wire: v1::CreateServiceRequest) -> DecodeResult<(Arc<ServiceSpec>, WriteOptions)> {
    let mut checks = RequestValidator::default();
    let spec = checks.spec(wire.spec);
    let write = checks.write(wire.request_id, wire.validate_only, &("create_service", &spec))?;
    Ok((present(spec)?, write))
}

/// An update to an object: either a complete new value or selected fields.
#[derive(Debug)]
pub enum ObjectUpdate<T> {
    Whole(Arc<T>),
    Fields(MaskedFields),
}

type DecodedServiceUpdate = (String, ObjectUpdate<ServiceSpec>, Option<Revision>, WriteOptions);

pub fn update_service(wire: v1::UpdateServiceRequest) -> DecodeResult<DecodedServiceUpdate> {
    let mut checks = RequestValidator::default();
    let reference = checks.reference("service", wire.service);
    let fields = fields("skein.v1.ServiceSpec", wire.spec.as_ref(), wire.update_mask)?;
    let expected = checks.etag(&wire.etag);
    let Some(fields) = fields else {
        let spec = checks.spec(wire.spec);
        let body = ("update_service", &reference, &spec, expected);
        let write = checks.write(wire.request_id, wire.validate_only, &body)?;
        return Ok((reference, ObjectUpdate::Whole(present(spec)?), expected, write));
    };
    let body = ("update_fields_of_service", &reference, fields.lines(), expected);
    let write = checks.write(wire.request_id, wire.validate_only, &body)?;
    Ok((reference, ObjectUpdate::Fields(fields), expected, write))
}

/// Parses an update mask; `None` means the whole object. An invalid mask fails the call immediately, because it is then
/// unknown which fields to validate.
fn fields<M: prost::Message>(
    name: &str,
    given: Option<&M>,
    mask: Option<prost_types::FieldMask>,
) -> DecodeResult<Option<MaskedFields>> {
    let Some(given) = given else { return Ok(None) };
    MaskedFields::new(name, given, mask).map_err(|wrong| {
        let mut found = Violations::default();
        wrong.into_iter().for_each(|text| found.add("update_mask", text));
        found
    })
}

pub fn apply_service(
    wire: v1::ApplyServiceRequest,
) -> DecodeResult<(Arc<ServiceSpec>, Option<Revision>, WriteOptions)> {
    let mut checks = RequestValidator::default();
    let spec = checks.spec(wire.spec);
    let expected = checks.etag(&wire.etag);
    let write = checks.write(wire.request_id, wire.validate_only, &("apply_service", &spec, expected))?;
    Ok((present(spec)?, expected, write))
}

pub fn scale_service(
    wire: v1::ScaleServiceRequest,
) -> DecodeResult<(String, u32, Option<Revision>, WriteOptions)> {
    let mut checks = RequestValidator::default();
    let reference = checks.reference("service", wire.service);
    let replicas = checks.required("replicas", wire.replicas);
    let expected = checks.etag(&wire.etag);
    let body = ("scale_service", &reference, replicas, expected);
    let write = checks.write(wire.request_id, wire.validate_only, &body)?;
    Ok((reference, present(replicas)?, expected, write))
}

pub fn control_rollout(
    wire: v1::ControlRolloutRequest,
) -> DecodeResult<(String, RolloutControl, Option<Revision>, WriteOptions)> {
    let mut checks = RequestValidator::default();
    let reference = checks.reference("service", wire.service);
    let to = (wire.to_generation != 0).then_some(Generation(wire.to_generation));
    let control = match v1::RolloutControl::try_from(wire.control) {
        Ok(v1::RolloutControl::Pause) => Some(RolloutControl::Pause),
        Ok(v1::RolloutControl::Resume) => Some(RolloutControl::Resume),
        Ok(v1::RolloutControl::Promote) => Some(RolloutControl::Promote),
        Ok(v1::RolloutControl::Undo) => Some(RolloutControl::Undo { to }),
        Ok(v1::RolloutControl::Unspecified) | Err(_) => None,
    };
    let control = checks.required("control", control);
    if to.is_some() && !matches!(control, Some(RolloutControl::Undo { .. })) {
        checks.add("to_generation", "is valid only with ROLLOUT_CONTROL_UNDO");
    }
    let expected = checks.etag(&wire.etag);
    let body = ("control_rollout", &reference, control, expected);
    let write = checks.write(wire.request_id, wire.validate_only, &body)?;
    Ok((reference, present(control)?, expected, write))
}

pub fn run_job(wire: v1::RunJobRequest) -> DecodeResult<(String, Option<Revision>, WriteOptions)> {
    let mut checks = RequestValidator::default();
    let reference = checks.reference("service", wire.service);
    let expected = checks.etag(&wire.etag);
    let write = checks.write(wire.request_id, wire.validate_only, &("run_job", &reference, expected))?;
    Ok((reference, expected, write))
}

pub fn delete_service(
    wire: v1::DeleteServiceRequest,
) -> DecodeResult<(String, Option<Revision>, WriteOptions)> {
    let mut checks = RequestValidator::default();
    let reference = checks.reference("service", wire.service);
    let expected = checks.etag(&wire.etag);
    let write =
        checks.write(wire.request_id, wire.validate_only, &("delete_service", &reference, expected))?;
    Ok((reference, expected, write))
}

/// Decodes a request to run a one-off command.
pub fn run_one_off(wire: v1::RunOneOffRequest) -> DecodeResult<(String, Arc<OneOff>, WriteOptions)> {
    let v1::RunOneOffRequest {
        service,
        process,
        entrypoint,
        tty,
        stdin,
        attached,
        request_id,
        validate_only,
        spec,
        name,
        ..
    } = wire;
    let mut checks = RequestValidator::default();

    if spec.is_some() && !service.is_empty() {
        checks.add("service", "must be empty if spec is set");
    }
    let reference = match &spec {
        Some(spec) => spec.name.clone(),
        None => checks.reference("service", service),
    };
    let spec = spec.and_then(|spec| checks.spec(Some(spec)));
    let one_off =
        OneOff { process: process.unwrap_or_default().into(), entrypoint, tty, stdin, attached, spec, name };
    checks.extend(one_off.violations());
    let write = checks.write(request_id, validate_only, &("run_one_off", &reference, &one_off))?;
    Ok((reference, Arc::new(one_off), write))
}

/// Returns the references to the service and to the instance.
pub fn restart_instance(wire: v1::RestartInstanceRequest) -> DecodeResult<(String, String, WriteOptions)> {
    let mut checks = RequestValidator::default();
    let (request_id, validate_only) = (wire.request_id, wire.validate_only);
    let service = checks.reference("service", wire.service);
    let instance = checks.reference("instance", wire.instance);
    // The fingerprint is stored, so a retry needs the same one on masters of every version.
    let write = match instance.parse::<InstanceId>() {
        Ok(id) => checks.write(request_id, validate_only, &("restart_instance", &service, Some(id))),
        Err(_) => checks.write(request_id, validate_only, &("restart_instance", &service, &instance)),
    }?;
    Ok((service, instance, write))
}

/// Decodes a request to suspend or resume a schedule.
pub fn control_schedule(
    wire: v1::ControlScheduleRequest,
) -> DecodeResult<(String, bool, Option<Revision>, WriteOptions)> {
    let mut checks = RequestValidator::default();
    let reference = checks.reference("service", wire.service);
    let suspend = match v1::ScheduleControl::try_from(wire.control) {
        Ok(v1::ScheduleControl::Suspend) => Some(true),
        Ok(v1::ScheduleControl::Resume) => Some(false),
        Ok(v1::ScheduleControl::Unspecified) | Err(_) => None,
    };
    let suspend = checks.required("control", suspend);
    let expected = checks.etag(&wire.etag);
    let body = ("control_schedule", &reference, suspend, expected);
    let write = checks.write(wire.request_id, wire.validate_only, &body)?;
    Ok((reference, present(suspend)?, expected, write))
}

type DecodedConfigUpdate = (ObjectUpdate<ClusterConfig>, Option<Revision>, WriteOptions);

pub fn update_cluster_config(wire: v1::UpdateClusterConfigRequest) -> DecodeResult<DecodedConfigUpdate> {
    let mut checks = RequestValidator::default();
    let fields = fields("skein.v1.ClusterConfig", wire.config.as_ref(), wire.update_mask)?;
    let expected = checks.etag(&wire.etag);
    let Some(fields) = fields else {
        let config = checks.required("config", wire.config).and_then(|wire| checks.config(wire));
        let body = ("update_cluster_config", &config, expected);
        let write = checks.write(wire.request_id, wire.validate_only, &body)?;
        return Ok((ObjectUpdate::Whole(present(config)?), expected, write));
    };
    let body = ("update_fields_of_cluster_config", fields.lines(), expected);
    let write = checks.write(wire.request_id, wire.validate_only, &body)?;
    Ok((ObjectUpdate::Fields(fields), expected, write))
}

/// Checks the name or id in a read request.
pub fn reference(field: &str, text: &str) -> DecodeResult<()> {
    if text.is_empty() { Err(Violations::of(field, "an id or a name is required")) } else { Ok(()) }
}

/// Serializes label filters in sorted order, for the filter of a page token.
#[must_use]
pub fn labels(wanted: &HashMap<String, String>) -> String {
    let mut pairs: Vec<_> = wanted.iter().map(|(name, value)| format!("{name}={value}")).collect();
    pairs.sort();
    pairs.join("\n")
}
