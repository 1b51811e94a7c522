//! Identifies a port of a service, even across restarts of the agent.

use skein_common::ServiceId;

/// Service, container port and published port. A container port can be published more than once.
pub(crate) type PortKey = (ServiceId, u16, Option<u16>);
