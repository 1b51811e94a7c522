//! Reports where the cluster has a project's paths, and whether the caller's checkout is on a node.
//!
//! Invariant: a checkout is on a node only if that runs the same boot of the kernel, and its agent finds the same inode
//! at the same path. This proves identity; the deployment is authorized separately.

use std::collections::BTreeSet;

use skein_common::{
    NodeId,
    access::{Caller, Privilege, Role},
    node::{Availability, Liveness, Node},
    placement::ProjectHome,
    service::ServiceSpec,
};
use skein_master_state::{ClusterState, authorization::authorize_read};
use skein_proto::v1;

use super::{invalid, required};
use crate::{current_call, leadership::LeaderServices, status::CallError, volumes::VolumeError};

const MAX_PATHS: usize = 4_096;

/// What the nodes have reported.
struct ProjectSurvey<'a> {
    state: &'a ClusterState,
    request: &'a v1::LocateProjectRequest,
    nodes: Vec<v1::NodeStorage>,
}

pub(super) async fn locate(
    leader: &LeaderServices,
    state: &ClusterState,
    mut request: v1::LocateProjectRequest,
) -> Result<v1::LocateProjectResponse, CallError> {
    required(&[("stack", &request.stack)])?;
    authorize_read(&current_call::caller(), "deploy", &request.stack)?;
    if request.paths.len() > MAX_PATHS {
        return Err(invalid("paths", format!("must be at most {MAX_PATHS} paths")));
    }
    let prefix = format!("{}_project", request.stack);
    request.paths.retain(|name, _| name.starts_with(&prefix));
    let mut survey = ProjectSurvey { state, request: &request, nodes: Vec::new() };
    survey.nodes = leader.volumes.survey(survey.queries()).await.nodes;
    Ok(survey.response(&current_call::caller())?)
}

impl<'a> ProjectSurvey<'a> {
    fn home_node(&self) -> Option<NodeId> {
        self.state.volumes().node_of(self.state.volumes().project_home(&self.request.stack)?)
    }

    /// The nodes with the caller's kernel. System containers share one.
    fn candidates(&self) -> impl Iterator<Item = &'a Node> {
        let (request, home) = (self.request, self.home_node());
        self.state.nodes().map(AsRef::as_ref).filter(move |node: &&Node| {
            !request.boot_id.is_empty()
                && node.maintenance.machine.boot.split('/').next() == Some(&request.boot_id)
                && (!request.temporary || home == Some(node.id))
        })
    }

    /// The nodes on which the cluster has used the volume, starting with the current one.
    fn holders(&self, name: &str) -> Vec<NodeId> {
        let volumes = self.state.volumes();
        let recorded = volumes.all_data().filter(|(_, one)| one.source == name).map(|(_, one)| one.node);
        volumes.nodes_with(name).chain(recorded).collect()
    }

    fn queries(&self) -> v1::SurveyStorageRequest {
        let v1::LocateProjectRequest { directory, paths, .. } = self.request;
        let mut nodes: BTreeSet<_> = self.candidates().map(|node| node.id).collect();
        if !nodes.is_empty() {
            nodes.extend(paths.keys().flat_map(|name| self.holders(name)));
        }
        nodes.retain(|id| self.state.node(*id).is_some_and(|node| node.liveness == Liveness::Ready));
        let sources = directory.iter().chain(paths.values()).map(|file| &file.path).chain(paths.keys());
        v1::SurveyStorageRequest {
            queries: sources
                .map(|source| v1::StorageQuery { source: source.clone(), ..Default::default() })
                .collect(),
            node_ids: nodes.iter().map(ToString::to_string).collect(),
            ..Default::default()
        }
    }

    fn reports(&self, node: NodeId) -> Option<&[v1::FoundStorage]> {
        self.nodes.iter().find(|one| one.node_id == node.to_string()).map(|one| one.found.as_slice())
    }

    fn found(&self, node: NodeId, source: &str) -> Option<&v1::FoundStorage> {
        self.reports(node)?.iter().find(|one| one.source == source)
    }

    fn sees(&self, node: NodeId, file: Option<&v1::LocalFile>) -> bool {
        file.filter(|file| !file.identity.is_empty()).is_some_and(|file| {
            self.found(node, &file.path).is_some_and(|found| found.identity == file.identity)
        })
    }

    /// The node of the checkout. Silence must not make a copy of a project that would have stayed in place.
    fn local_node(&self) -> Result<Option<&'a Node>, VolumeError> {
        let proven = self.candidates().filter(|node| self.sees(node.id, self.request.directory.as_ref()));
        let local = proven.min_by_key(|node| (Some(node.id) != self.home_node(), !node.takes_instances()));
        let silent = self.candidates().find(|node| node.takes_instances() && self.reports(node.id).is_none());
        match silent.filter(|_| local.is_none()) {
            Some(node) => Err(VolumeError::NotSurveyed { node: node.description.name.clone() }),
            None => Ok(local),
        }
    }

    fn response(&self, caller: &Caller) -> Result<v1::LocateProjectResponse, VolumeError> {
        let (volumes, stack, local) = (self.state.volumes(), &self.request.stack, self.local_node()?);
        let home = volumes.project_home(stack);
        let checkout = local.zip(self.request.directory.as_ref()).map(|(node, directory)| {
            let same =
                home.filter(|home| self.home_node() == Some(node.id) && home.directory == directory.path);
            same.cloned().unwrap_or_else(|| ProjectHome {
                stack: stack.clone(),
                node_id: node.id.to_string(),
                node: node.description.name.clone(),
                directory: directory.path.clone(),
            })
        });
        let may_add_paths = caller.is(Role::Operator)
            || matches!(caller, Caller::User(user) if user.privileges.contains(&Privilege::BindMounts));
        let obstacle = match local {
            None if self.request.temporary || self.candidates().next().is_none() => "",
            None => {
                "the agent cannot mount this directory: it is down, the directory is temporary, or \
                     Docker uses SELinux"
            }
            Some(node) if node.availability != Availability::Active => "this node is paused or drained",
            Some(_) if !may_add_paths => "you lack the privilege bind-mounts",
            Some(_) => "",
        };
        let known = volumes.home_mounts_of(stack);
        let names: BTreeSet<_> =
            known.map(|(_, mount, _)| &mount.source).chain(self.request.paths.keys()).collect();
        Ok(v1::LocateProjectResponse {
            home: home.map(Into::into),
            checkout: checkout.map(Into::into),
            obstacle: obstacle.to_owned(),
            may_add_paths,
            paths: names
                .into_iter()
                .map(|name| (name.clone(), self.path(name, local.map(|node| node.id))))
                .collect(),
            services_elsewhere: local.map(|node| self.services_elsewhere(node)).unwrap_or_default(),
        })
    }

    fn path(&self, name: &str, local: Option<NodeId>) -> v1::PathLocation {
        let volumes = self.state.volumes();
        let mount = volumes.home_mount(&self.request.stack, "", name);
        let volume = match mount {
            Some(mount) => volumes.moved_to(mount),
            // A node that does not respond may still have it.
            None => (self.holders(name).into_iter().chain(local))
                .find(|node| self.found(*node, name).is_none_or(|found| found.exists)),
        };
        let node = volume.or_else(|| volumes.node_of(&mount?.home_volume()?.project));
        v1::PathLocation {
            mount: mount.map(Into::into),
            node: node.map(|node| self.state.node_name(node)).unwrap_or_default(),
            is_local: node.is_some() && node == local,
            in_volume: volume.is_some(),
            volume_directory: volume
                .and_then(|node| self.found(node, name))
                .map(|one| one.path.clone())
                .unwrap_or_default(),
            visible: local.is_some_and(|node| self.sees(node, self.request.paths.get(name))),
        }
    }

    fn services_elsewhere(&self, node: &Node) -> Vec<String> {
        let specs = self.request.services.iter().filter_map(|wire| ServiceSpec::try_from(wire.clone()).ok());
        let specs: Vec<_> = specs.collect();
        let is_excluded = |spec: &ServiceSpec| {
            let own = spec.local_volumes().filter(|mount| mount.source.starts_with(&self.request.stack));
            let mut holders = own.filter_map(|mount| self.state.volumes().nodes_with(&mount.source).next());
            !node.suits(spec) || holders.any(|other| other != node.id)
        };
        let excluded: Vec<_> = specs.iter().filter(|spec| is_excluded(spec)).collect();
        let is_elsewhere = |spec: &&ServiceSpec| {
            spec.mode.is_per_node()
                || excluded.iter().any(|one| one.name == spec.name || one.shares_project_data_with(spec))
        };
        specs.iter().filter(is_elsewhere).map(|spec| spec.name.clone()).collect()
    }
}
