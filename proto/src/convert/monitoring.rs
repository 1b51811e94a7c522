//! Conversions of the agents' monitoring settings.

use std::time::Duration;

use skein_common::{
    logs::LogsConfig,
    monitoring::{MAX_INTERVAL, MIN_INTERVAL, SamplingMode, SamplingSettings},
};

use super::{InvalidMessage, duration_from_wire, duration_to_wire, mirrored::WireEnum as _, parse, required};
use crate::v1;

mirror_enum!(SamplingMode <=> v1::Sampling { Periodic, Random });
mirror_checked!(LogsConfig <=> v1::LogsConfig { keep, max_size } in "logs.");

impl From<&SamplingSettings> for v1::Monitoring {
    fn from(monitoring: &SamplingSettings) -> Self {
        let services = monitoring.services.iter().map(|(service, interval)| v1::ServiceMonitoring {
            service_id: service.to_string(),
            interval: Some(duration_to_wire(*interval)),
        });
        Self {
            interval: Some(duration_to_wire(monitoring.interval)),
            sampling: v1::Sampling::from(monitoring.sampling).into(),
            services: services.collect(),
            autoscaled_service_ids: monitoring.autoscaled.iter().map(ToString::to_string).collect(),
            logs: monitoring.logs.map(Into::into),
            agent_port: monitoring.agent_port.map(u32::from),
        }
    }
}

/// Intervals that the masters would reject are clamped to the valid range.
impl TryFrom<v1::Monitoring> for SamplingSettings {
    type Error = InvalidMessage;

    fn try_from(wire: v1::Monitoring) -> Result<Self, InvalidMessage> {
        let bounded = |interval: Duration| interval.clamp(MIN_INTERVAL, MAX_INTERVAL);
        let usual = Self::default();
        let interval = wire.interval.map(|interval| duration_from_wire("monitoring.interval", interval));
        let services = wire.services.into_iter().map(|own| {
            let field = "monitoring.services.interval";
            let interval = duration_from_wire(field, required(field, own.interval)?)?;
            Ok((parse("monitoring.services.service_id", &own.service_id)?, bounded(interval)))
        });
        let autoscaled =
            wire.autoscaled_service_ids.iter().map(|id| parse("monitoring.autoscaled_service_ids", id));
        Ok(Self {
            interval: interval.transpose()?.map_or(usual.interval, bounded),
            sampling: SamplingMode::from_number(wire.sampling).ok().flatten().unwrap_or_default(),
            services: services.collect::<Result<_, InvalidMessage>>()?,
            autoscaled: autoscaled.collect::<Result<_, InvalidMessage>>()?,
            logs: wire.logs.map(LogsConfig::try_from).transpose()?,
            agent_port: wire.agent_port.and_then(|port| port.try_into().ok()),
        })
    }
}

#[cfg(test)]
mod tests {
    use skein_common::ServiceId;

    use super::*;

    #[test]
    fn monitoring_settings_round_trip_and_are_clamped() {
        let (one, two) = (ServiceId::from_random(1), ServiceId::from_random(2));
        let services = [(one, Duration::from_secs(5)), (two, Duration::from_secs(90))].into();
        let told = SamplingSettings {
            interval: Duration::from_millis(1),
            sampling: SamplingMode::Random,
            services,
            autoscaled: [two].into(),
            logs: Some(LogsConfig { keep: Some(Duration::ZERO), max_size: Some(7) }),
            agent_port: Some(7060),
        };
        let heard = SamplingSettings::try_from(v1::Monitoring::from(&told)).expect("it is well formed");
        assert_eq!(heard.autoscaled, told.autoscaled);
        assert_eq!((heard.logs, heard.agent_port), (told.logs, told.agent_port));
        assert_eq!((heard.interval, heard.sampling), (MIN_INTERVAL, SamplingMode::Random));
        assert_eq!((heard.interval_of(one), heard.interval_of(two)), (Duration::from_secs(5), MAX_INTERVAL));
        assert_eq!(SamplingSettings::try_from(v1::Monitoring::default()), Ok(SamplingSettings::default()));
    }
}
