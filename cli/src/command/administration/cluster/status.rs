//! `skein cluster status`: queries each master, and shows the quorum, upgrades and diverged states.

use std::time::Duration;

use skein_output::{OutputFormat, TableRow, columns, name_and_json, text};
use skein_proto::v1::{GetStatusRequest, GetStatusResponse, Member, MemberRole};

use crate::{
    api,
    app::App,
    connection::{MasterProblem, expects_encryption},
    failure::Result,
};

/// A member that takes longer to respond is shown as unreachable.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn run(app: &App) -> Result<()> {
    let mut status = app.api.cluster_status().await?;
    if app.is_json_or_yaml() {
        return app.print_message("GetStatusResponse", &status);
    }
    let mut members = query_members(app, &status).await;
    // A follower whose disk hangs keeps responding and applying. A healthy one stores an entry within moments.
    let committed = leader_status(&members).map_or(0, |leader| leader.applied_index);
    if mark_lagging(&mut members, committed) {
        tokio::time::sleep(MEMBER_TIMEOUT).await;
        status = app.api.status().await?;
        members = query_members(app, &status).await;
        mark_lagging(&mut members, committed);
    }
    if app.format != OutputFormat::Name {
        app.terminal.print(&headline(&status, &members))?;
        app.terminal.print(&unfinished_upgrade(&members))?;
        app.terminal.print(&differing_states(&members))?;
        app.terminal.print(&leader_status(&members).and_then(round_trips).unwrap_or_default())?;
    }
    app.print_list(&members)
}

async fn query_members(app: &App, status: &GetStatusResponse) -> Vec<MemberView> {
    futures_util::future::join_all(status.members.iter().map(|member| query_member(app, member, status)))
        .await
}

/// Marks the responding members that, according to the leader, have not stored this entry. Returns whether there are any.
fn mark_lagging(members: &mut [MemberView], index: u64) -> bool {
    let known = leader_status(members).map(|leader| leader.members.clone()).unwrap_or_default();
    for view in members.iter_mut().filter(|view| view.answer.is_ok()) {
        let stored = known.iter().find(|one| one.name == view.member.name).and_then(|one| one.matched_index);
        view.lags = stored.is_some_and(|stored| stored < index);
    }
    members.iter().any(|view| view.lags)
}

/// Shows the round-trip times from the leader to the other masters, and warns if the timeouts are too tight for them.
fn round_trips(leader: &GetStatusResponse) -> Option<String> {
    let time = |wire: Option<prost_types::Duration>| Duration::try_from(wire?).ok();
    let timeout = time(leader.election_timeout)?;
    let trips = || leader.members.iter().filter_map(|member| Some((&member.name, time(member.round_trip)?)));
    let needed = trips().map(|(_, trip)| trip * 3).max()?;
    let each: Vec<_> =
        trips().map(|(name, trip)| format!("{name} {:.1}ms", trip.as_secs_f64() * 1e3)).collect();
    let advice = if needed > timeout {
        let enough = needed.as_millis().next_multiple_of(100);
        format!(
            "unnecessary leader elections may occur: start all masters with --election-timeout {enough}ms or more\n"
        )
    } else {
        String::new()
    };
    let (each, timeout) = (each.join(", "), text::exact_duration(timeout));
    Some(format!("round trips from the leader: {each}   election timeout {timeout}\n{advice}\n"))
}

fn headline(status: &GetStatusResponse, members: &[MemberView]) -> String {
    let voters = members.iter().filter(|member| member.member.role() == MemberRole::Voter);
    let (all, there) = voters.clone().fold((0, 0), |(all, there), member| {
        (all + 1, there + usize::from(member.counts_towards_quorum(&status.cluster_id, leader_of(members))))
    });
    let leader = if status.leader.is_empty() { "none".to_owned() } else { status.leader.clone() };
    let id = if status.cluster_id.is_empty() { "not formed yet" } else { &status.cluster_id };
    let spare = there.saturating_sub(all / 2 + 1);
    let unknown = members.iter().filter(|member| member.needs_login()).count();
    let health = if all == 0 {
        "no members".to_owned()
    } else if unknown > 0 {
        format!("{there} of {all} voters queried; log in with skein login to query the others")
    } else if there > all / 2 {
        format!("{there} of {all} voters available; failure tolerance: {spare}")
    } else if leader_of(members).is_none() {
        let answers = voters.filter_map(|member| member.answer.as_ref().ok());
        let responding = answers.filter(|answer| answer.cluster_id == status.cluster_id).count();
        let problem = if status.leader.is_empty() {
            "no leader: no quorum, so no changes can be made"
        } else {
            "the leader could not be queried"
        };
        format!("{responding} of {all} voters responding, but {problem}")
    } else {
        format!("{there} of {all} voters available: no quorum, so no changes can be made")
    };
    let recovery = if status.recovery_open {
        "A recovery is in progress: the masters do not start, stop or move instances until you run skein \
         recovery finish.\n\
         \n"
    } else {
        ""
    };
    format!("cluster {id}   leader {leader}   term {}   {health}\n\n{recovery}", status.term)
}

/// Reports what the masters' upgrade is waiting for. Only masters that run the new version know this.
fn unfinished_upgrade(members: &[MemberView]) -> String {
    let answers = members.iter().filter_map(|member| member.answer.as_ref().ok());
    let mut newest: Vec<_> = answers.filter(|status| !status.upgrade_waits_for.is_empty()).collect();
    newest.sort_by_key(|status| std::cmp::Reverse(status.supported_level));
    let told = newest.first().map(|status| {
        let GetStatusResponse { version, upgrade_waits_for, .. } = status;
        format!(
            "new features in {version} are disabled until all masters are upgraded; {upgrade_waits_for}\n\n"
        )
    });
    told.unwrap_or_default()
}

/// Lists the masters whose state differs from the others. Only the leader knows this.
fn differing_states(members: &[MemberView]) -> String {
    let known = leader_status(members).map_or(&[][..], |leader| &leader.members);
    let differing = known.iter().filter(|member| member.state_differs);
    let line = |member: &Member| {
        format!(
            "{}: state has diverged from the other masters and will be overwritten; see skein events\n\n",
            member.name
        )
    };
    differing.map(line).collect()
}

/// Returns the member that reports itself as the leader in the highest term.
fn leader_of(members: &[MemberView]) -> Option<&str> {
    leader_status(members).map(|status| status.name.as_str())
}

fn leader_status(members: &[MemberView]) -> Option<&GetStatusResponse> {
    let answers = members.iter().filter_map(|member| member.answer.as_ref().ok());
    let leaders = answers.filter(|status| !status.leader.is_empty() && status.leader == status.name);
    leaders.max_by_key(|status| status.term)
}

/// Returns the status of a member as the member itself reports it.
async fn query_member(app: &App, member: &Member, asked: &GetStatusResponse) -> MemberView {
    let answer = if member.name == asked.name {
        Ok(asked.clone())
    } else if app.api.masters.is_tunneled() {
        let relayed = app.api.member_status(&member.name).await.map_err(|failure| failure.to_string());
        relayed.and_then(|relayed| relayed.status.ok_or(relayed.problem)).map_err(MasterProblem::Other)
    } else {
        match fetch_member_status(app, &member.api_address).await {
            // Root on a master has no token for the others.
            Err(MasterProblem::NeedsLogin) => {
                let relayed = app.api.member_status(&member.name).await;
                relayed.map_or(Err(MasterProblem::NeedsLogin), |relayed| {
                    Ok(relayed.status.ok_or(relayed.problem)?)
                })
            }
            direct => direct,
        }
    };
    // A locked master is indistinguishable from one that is down.
    let answer = answer.map_err(|reason| {
        if asked.is_locked && reason != MasterProblem::NeedsLogin {
            format!("{reason}; if the master has restarted, it is waiting for skein cluster unlock").into()
        } else {
            reason
        }
    });
    MemberView { member: member.clone(), answer, lags: false }
}

/// Does not retry, because the command shows which masters are unreachable right now.
async fn fetch_member_status(app: &App, address: &str) -> Result<GetStatusResponse, MasterProblem> {
    // Initial masters know only each other's cluster addresses until all of them have started.
    if address.is_empty() {
        return Err("the master has not started yet: its API address is unknown".to_owned().into());
    }
    let access = app.api.masters.access();
    let channel = access.connect(address).await?;
    match tokio::time::timeout(MEMBER_TIMEOUT, api::cluster(channel).get_status(GetStatusRequest {})).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(_)) if access.is_plain(address) && expects_encryption(address).await => {
            Err(MasterProblem::NeedsLogin)
        }
        Ok(Err(status)) => Err(status.message().to_owned().into()),
        Err(_) => Err(format!("no response within {}", text::exact_duration(MEMBER_TIMEOUT)).into()),
    }
}

struct MemberView {
    member: Member,
    answer: Result<GetStatusResponse, MasterProblem>,
    /// It has not stored a committed entry.
    lags: bool,
}

impl MemberView {
    fn needs_login(&self) -> bool {
        matches!(self.answer, Err(MasterProblem::NeedsLogin))
    }

    /// Returns whether the master follows the leader and therefore counts towards the quorum. A process that responds
    /// but lags, or is cut off from the other masters, does not count.
    fn counts_towards_quorum(&self, cluster_id: &str, leader: Option<&str>) -> bool {
        let answer = self.answer.as_ref().ok().filter(|_| !self.lags);
        answer.is_some_and(|status| {
            status.cluster_id == cluster_id && leader.is_some_and(|leader| status.leader == leader)
        })
    }
}

impl TableRow for MemberView {
    columns!(|view, _| {
        let number = |pick: fn(&GetStatusResponse) -> u64| {
            view.answer.as_ref().map(|status| pick(status).to_string()).unwrap_or_default()
        };
        let state = match &view.answer {
            Ok(status) if status.leader == view.member.name => "leader",
            Ok(status) if status.leader.is_empty() => "no known leader",
            Ok(_) if view.lags => "lagging",
            Ok(_) => "follower",
            Err(_) if view.needs_login() => "unknown",
            Err(_) => "unreachable",
        };
        [
            column("NAME", view.member.name.clone()),
            column("ROLE", text::enum_word(view.member.role().as_str_name(), "MEMBER_ROLE_")),
            column("STATE", state.to_owned()),
            column("TERM", number(|status| status.term)),
            column("APPLIED", number(|status| status.applied_index)),
            column("API", view.member.api_address.clone()),
            wide("CLUSTER", view.member.cluster_address.clone()),
            wide("LAST LOG", number(|status| status.last_log_index)),
            wide("SNAPSHOT", number(|status| status.snapshot_index)),
            wide("ID", view.member.id.to_string()),
            column("VERSION", view.answer.as_ref().map(|status| status.version.clone()).unwrap_or_default()),
            // Version 0.1 does not report its level.
            wide("LEVEL", number(|status| status.supported_level.max(1).into())),
            column("MESSAGE", view.answer.as_ref().err().map(ToString::to_string).unwrap_or_default()),
        ]
    });

    name_and_json!(|row| row.member.name.clone(), "Member", &row.member);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, leader: Option<&str>) -> MemberView {
        let status = |leader: &str| GetStatusResponse {
            cluster_id: "c".to_owned(),
            name: name.to_owned(),
            leader: leader.to_owned(),
            term: 2,
            ..Default::default()
        };
        let member = Member { name: name.to_owned(), role: MemberRole::Voter.into(), ..Default::default() };
        MemberView {
            member,
            answer: leader.map(status).ok_or_else(|| "unreachable".to_owned().into()),
            lags: false,
        }
    }

    #[test]
    fn cluster_create_finds_only_unreachable_masters_in_the_table() {
        let answers = [("m1", Ok(GetStatusResponse::default())), ("m2", Err("timed out".to_owned().into()))];
        let rows = answers.map(|(name, answer)| {
            let member =
                Member { name: name.to_owned(), role: MemberRole::Voter.into(), ..Member::default() };
            MemberView { member, answer, lags: false }.cells(text::now()).join("  ")
        });
        assert_eq!(Vec::from_iter(super::super::create::unreachable_masters(&rows.join("\n"))), ["m2"]);
    }

    #[test]
    fn slow_links_get_an_election_timeout_recommendation() {
        let wire = |ms| Duration::from_millis(ms).try_into().ok();
        let shown = |ms| {
            let far = Member { name: "m2".to_owned(), round_trip: wire(ms), ..Default::default() };
            let members = vec![Member::default(), far];
            round_trips(&GetStatusResponse { members, election_timeout: wire(600), ..Default::default() })
                .unwrap()
        };
        assert_eq!(shown(180), "round trips from the leader: m2 180.0ms   election timeout 600ms\n\n");
        assert!(shown(240).contains("--election-timeout 800ms or more"), "{}", shown(240));
        assert_eq!(round_trips(&GetStatusResponse::default()), None);
    }

    #[test]
    fn an_unfinished_upgrade_is_explained_by_the_newest_master() {
        let status = |version: &str, supported_level, waits_for: &str| GetStatusResponse {
            version: version.to_owned(),
            supported_level,
            upgrade_waits_for: waits_for.to_owned(),
            ..Default::default()
        };
        let view = |answer: GetStatusResponse| MemberView {
            member: Member::default(),
            answer: Ok(answer),
            lags: false,
        };
        let earlier = status("0.7.0", 7, "");
        let mixed = [earlier.clone(), status("0.8.0", 8, "m1 runs 0.7.0: upgrade it")];
        assert_eq!(
            unfinished_upgrade(&mixed.map(view)),
            "new features in 0.8.0 are disabled until all masters are upgraded; m1 runs 0.7.0: upgrade it\n\n"
        );
        assert_eq!(unfinished_upgrade(&[view(earlier), view(status("0.8.0", 8, ""))]), "");
    }

    #[test]
    fn diverged_master_is_reported_from_the_leader_status() {
        let mut members = [member("m1", Some("m1")), member("m2", Some("m1"))];
        assert_eq!(differing_states(&members), "");
        let known = Member { name: "m2".to_owned(), state_differs: true, ..Default::default() };
        members[0].answer.as_mut().unwrap().members = vec![known];
        let text =
            "m2: state has diverged from the other masters and will be overwritten; see skein events\n\n";
        assert_eq!(differing_states(&members), text);
    }

    #[test]
    fn follower_that_stores_nothing_does_not_count_towards_quorum() {
        let mut members = ["m1", "m2", "m3"].map(|name| member(name, Some("m1")));
        let stored = |name: &str, index| Member {
            name: name.to_owned(),
            matched_index: Some(index),
            ..Default::default()
        };
        members[0].answer.as_mut().unwrap().members = vec![stored("m2", 20), stored("m3", 18)];
        assert!(!mark_lagging(&mut members, 18));
        assert!(mark_lagging(&mut members, 20));
        let asked = GetStatusResponse { cluster_id: "c".to_owned(), ..Default::default() };
        assert!(headline(&asked, &members).contains("2 of 3 voters available; failure tolerance: 0"));
    }

    #[test]
    fn only_masters_that_follow_the_leader_count_towards_quorum() {
        let asked = GetStatusResponse { cluster_id: "c".to_owned(), ..Default::default() };
        let cases = [
            ([Some("m1"), Some("m1"), Some("m1")], "3 of 3 voters available; failure tolerance: 1"),
            ([Some("m1"), Some("m1"), None], "2 of 3 voters available; failure tolerance: 0"),
            // m3 responds to API calls, but the other masters cannot reach it.
            ([Some("m1"), Some("m1"), Some("")], "2 of 3 voters available; failure tolerance: 0"),
            ([Some(""), Some(""), Some("")], "3 of 3 voters responding, but no leader: no quorum"),
            ([Some(""), None, None], "1 of 3 voters responding, but no leader: no quorum"),
        ];
        for (leaders, expected) in cases {
            let members: Vec<_> =
                ["m1", "m2", "m3"].iter().zip(leaders).map(|(name, leader)| member(name, leader)).collect();
            let headline = headline(&asked, &members);
            assert!(headline.contains(expected), "{headline}");
        }
        let stranger = GetStatusResponse { cluster_id: "other".to_owned(), ..Default::default() };
        assert!(headline(&stranger, &[member("m1", Some("m1"))]).contains("no quorum"));
        assert!(headline(&stranger, &[member("m1", Some(""))]).contains("0 of 1 voters responding"));
        let follower = GetStatusResponse { leader: "m1".to_owned(), ..asked };
        let members = [member("m1", None), member("m2", Some("m1")), member("m3", Some("m1"))];
        assert!(headline(&follower, &members).contains("2 of 3 voters responding, but the leader could not"));
    }
}
