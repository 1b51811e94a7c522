//! The EventService handlers.

use std::{collections::BTreeSet, iter};

use skein_common::event::Event;
use skein_master_consensus::store::ChangeBatch;
use skein_master_state::{ClusterState, Rejection, state::StateChange};
use skein_proto::{
    convert::timestamp_from_wire,
    v1::{
        self, ListEventsRequest, ListEventsResponse, WatchEventsRequest, event_service_server::EventService,
    },
};
use tonic::Response;

use super::{
    Api, Call, RpcResult,
    request::read,
    response::{
        page::PageRequest,
        view,
        watch::{SnapshotObjects, Topic},
    },
};
use crate::{outbox::OutboxStream, status::CallError};

#[tonic::async_trait]
impl EventService for Api {
    async fn list_events(&self, request: Call<ListEventsRequest>) -> RpcResult<ListEventsResponse> {
        let request = request.into_inner();
        let page = PageRequest::decode(request.page_size, &request.page_token, &request.subject)?;
        let time = |field, wire: Option<_>| {
            wire.map(|at| timestamp_from_wire(field, at)).transpose().map_err(CallError::from)
        };
        let (since, until) = (time("since", request.since)?, time("until", request.until)?);
        let state = read::state(&self.store, request.consistency).await?;
        let topic = EventTopic::look(&state, &request.subject).map_err(CallError::from)?;
        let is_wanted = |event: &Event| {
            since.is_none_or(|since| event.at >= since)
                && until.is_none_or(|until| event.at <= until)
                && (request.stack.is_empty() || state.stack_of_event(event) == request.stack)
                && (request.reasons.is_empty()
                    || request.reasons.iter().any(|one| one == event.reason.as_str()))
                && topic.is_about(event)
        };
        let rest = state.events().rev().filter(|event| page.after.is_none_or(|after| event.sequence < after));
        let page = page.cut(
            rest.filter(|event| is_wanted(event)),
            |event| event.sequence,
            |event| view::event(event),
        );
        Ok(Response::new(ListEventsResponse {
            events: page.items,
            next_page_token: page.next_token,
            revision: state.revision().0,
        }))
    }

    type WatchEventsStream = OutboxStream<v1::WatchEventsResponse>;

    async fn watch_events(&self, request: Call<WatchEventsRequest>) -> RpcResult<Self::WatchEventsStream> {
        let request = request.into_inner();
        let topic = read::find(&self.store, |state| EventTopic::look(state, &request.subject)).await?;
        Ok(Response::new(self.watches.start(request.after_revision, topic).await?))
    }
}

/// A watch of events: all, or those about one object.
struct EventTopic {
    /// Names and IDs, as events record them. Empty = all events.
    subjects: BTreeSet<String>,
}

impl EventTopic {
    /// Events do not record containers, so a container stands for its replica, unless another object has or had its name.
    fn look(state: &ClusterState, subject: &str) -> Result<Self, Rejection> {
        if subject.is_empty() {
            return Ok(Self { subjects: BTreeSet::new() });
        }
        let literal = Self { subjects: [subject.to_owned()].into() };
        if read::node(state, subject).is_ok()
            || subject.parse().is_ok_and(|id| state.instance(id).is_some())
            || state.events().rev().any(|event| literal.is_about(event))
        {
            return Ok(literal);
        }
        let subjects = read::replica_names(state, subject);
        if subjects.is_empty() {
            read::check_could_exist(subject).map(|()| literal)
        } else {
            Ok(Self { subjects })
        }
    }

    fn is_about(&self, event: &Event) -> bool {
        self.subjects.is_empty() || self.subjects.iter().any(|subject| view::is_about(event, subject))
    }
}

impl Topic for EventTopic {
    type Message = v1::WatchEventsResponse;

    fn snapshot<'a>(&'a self, _state: &'a ClusterState) -> SnapshotObjects<'a, Self::Message> {
        Box::new(iter::empty())
    }

    fn changes(&self, _state: &ClusterState, batch: &ChangeBatch) -> Vec<v1::Event> {
        let told = batch.changes.iter().filter_map(|change| match change {
            StateChange::Event(event) if self.is_about(event) => Some(view::event(event)),
            _ => None,
        });
        told.collect()
    }
}
