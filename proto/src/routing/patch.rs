//! Encodes a service's endpoints relative to its previous ones, so that a change costs little in a large service.

use std::{collections::HashMap, mem};

use crate::v1;

impl v1::EndpointsPatch {
    /// Returns the patch that turns `before` into `service`.
    #[must_use]
    pub fn between(before: &v1::ServiceEndpoints, mut service: v1::ServiceEndpoints) -> Self {
        let positions: HashMap<_, i32> = endpoints(before).zip(1..).collect();
        let (mut counts, mut moves, mut cursor) = (Vec::new(), Vec::new(), 0);
        for port in &mut service.ports {
            counts.push(u32::try_from(port.endpoints.len()).unwrap_or(u32::MAX));
            port.endpoints.retain(|endpoint| {
                let distance = positions.get(endpoint).map_or(0, |position| position - cursor);
                cursor += distance;
                moves.push(distance);
                distance == 0
            });
        }
        Self { service: Some(service), counts, moves }
    }

    /// Returns the whole service; `None` = the patch does not fit.
    pub(super) fn apply(self, before: &v1::ServiceEndpoints) -> Option<v1::ServiceEndpoints> {
        let known: Vec<_> = endpoints(before).collect();
        let mut service = self.service.filter(|service| service.ports.len() == self.counts.len())?;
        let (mut moves, mut cursor) = (self.moves.into_iter(), 0_usize);
        for (port, count) in service.ports.iter_mut().zip(self.counts) {
            let mut new = mem::take(&mut port.endpoints).into_iter();
            for _ in 0..count {
                let distance = moves.next()?;
                cursor = cursor.checked_add_signed(distance.try_into().ok()?)?;
                port.endpoints.push(match distance {
                    0 => new.next()?,
                    _ => (*known.get(cursor.checked_sub(1)?)?).clone(),
                });
            }
        }
        Some(service)
    }
}

fn endpoints(service: &v1::ServiceEndpoints) -> impl Iterator<Item = &v1::BalancedEndpoint> {
    service.ports.iter().flat_map(|port| &port.endpoints)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn service(ports: Vec<Vec<u32>>) -> v1::ServiceEndpoints {
        let port = |numbers: Vec<u32>| v1::BalancedPort {
            endpoints: numbers
                .into_iter()
                .map(|port| v1::BalancedEndpoint { port, ..Default::default() })
                .collect(),
            ..Default::default()
        };
        v1::ServiceEndpoints { ports: ports.into_iter().map(port).collect(), ..Default::default() }
    }

    fn any_service() -> impl Strategy<Value = v1::ServiceEndpoints> {
        vec(vec(0..12_u32, 0..8), 0..4).prop_map(service)
    }

    #[test]
    fn a_patch_has_only_the_new_endpoints() {
        let patch =
            v1::EndpointsPatch::between(&service(vec![vec![1, 2, 3, 4]]), service(vec![vec![1, 9, 3, 4]]));
        assert_eq!((patch.service, patch.moves), (Some(service(vec![vec![9]])), vec![1, 0, 2, 1]));
    }

    proptest! {
        #[test]
        fn a_patch_restores_the_service(before in any_service(), after in any_service()) {
            prop_assert_eq!(v1::EndpointsPatch::between(&before, after.clone()).apply(&before), Some(after));
        }

        #[test]
        fn a_wrong_patch_never_panics(before in any_service(), counts in vec(0..9_u32, 0..4), moves in vec(-9..9, 0..30)) {
            drop(v1::EndpointsPatch { service: Some(before.clone()), counts, moves }.apply(&before));
        }
    }
}
