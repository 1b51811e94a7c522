//! Conversions of the agents' sampling intervals.

use std::time::Duration;

use skein_common::monitoring::{MAX_INTERVAL, MIN_INTERVAL, Monitoring, Sampling};

use super::{InvalidMessage, duration_from_wire, duration_to_wire, id, required};
use crate::v1;

impl From<Sampling> for v1::Sampling {
    fn from(sampling: Sampling) -> Self {
        match sampling {
            Sampling::Periodic => Self::Periodic,
            Sampling::Random => Self::Random,
        }
    }
}

/// `None` = the default.
pub(super) const fn sampling(wire: v1::Sampling) -> Option<Sampling> {
    match wire {
        v1::Sampling::Unspecified => None,
        v1::Sampling::Periodic => Some(Sampling::Periodic),
        v1::Sampling::Random => Some(Sampling::Random),
    }
}

impl From<&Monitoring> for v1::Monitoring {
    fn from(monitoring: &Monitoring) -> Self {
        let services = monitoring.services.iter().map(|(service, interval)| v1::ServiceMonitoring {
            service_id: service.to_string(),
            interval: Some(duration_to_wire(*interval)),
        });
        Self {
            interval: Some(duration_to_wire(monitoring.interval)),
            sampling: v1::Sampling::from(monitoring.sampling).into(),
            services: services.collect(),
        }
    }
}

/// Intervals that the masters would reject are clamped to the valid range.
impl TryFrom<v1::Monitoring> for Monitoring {
    type Error = InvalidMessage;

    fn try_from(wire: v1::Monitoring) -> Result<Self, InvalidMessage> {
        let bounded = |interval: Duration| interval.clamp(MIN_INTERVAL, MAX_INTERVAL);
        let usual = Self::default();
        let interval = wire.interval.map(|interval| duration_from_wire("monitoring.interval", interval));
        let services = wire.services.into_iter().map(|own| {
            let field = "monitoring.services.interval";
            let interval = duration_from_wire(field, required(field, own.interval)?)?;
            Ok((id("monitoring.services.service_id", &own.service_id)?, bounded(interval)))
        });
        Ok(Self {
            interval: interval.transpose()?.map_or(usual.interval, bounded),
            sampling: v1::Sampling::try_from(wire.sampling).ok().and_then(sampling).unwrap_or_default(),
            services: services.collect::<Result<_, InvalidMessage>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use skein_common::ServiceId;

    use super::*;

    #[test]
    fn what_agents_are_told_comes_back_within_bounds() {
        let (one, two) = (ServiceId::from_random(1), ServiceId::from_random(2));
        let services = [(one, Duration::from_secs(5)), (two, Duration::from_secs(90))].into();
        let told = Monitoring { interval: Duration::from_millis(1), sampling: Sampling::Random, services };
        let heard = Monitoring::try_from(v1::Monitoring::from(&told)).expect("it is well formed");
        assert_eq!((heard.interval, heard.sampling), (MIN_INTERVAL, Sampling::Random));
        assert_eq!((heard.interval_of(one), heard.interval_of(two)), (Duration::from_secs(5), MAX_INTERVAL));
        assert_eq!(Monitoring::try_from(v1::Monitoring::default()), Ok(Monitoring::default()));
    }
}
