//! Conversions of the less common settings of a container.

use skein_common::service::ContainerOptions;

use crate::v1;

macro_rules! convert {
    ($from:ty => $to:ty) => {
        impl From<$from> for $to {
            fn from(options: $from) -> Self {
                Self {
                    cpu_shares: options.cpu_shares,
                    cpuset: options.cpuset,
                    memory_swap_bytes: options.memory_swap_bytes,
                    swappiness: options.swappiness,
                    runtime: options.runtime,
                    no_network: options.no_network,
                    network_of: options.network_of,
                    volume_epoch: options.volume_epoch,
                    post_start: options.post_start.into_iter().map(Into::into).collect(),
                    pre_stop: options.pre_stop.into_iter().map(Into::into).collect(),
                }
            }
        }
    };
}

convert!(v1::ContainerOptions => ContainerOptions);
convert!(ContainerOptions => v1::ContainerOptions);
