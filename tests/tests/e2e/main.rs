//! End-to-end tests on separate machines, one file for each subject. All tests are one executable, because linking is
//! the most expensive part of building them.
//!
//! A test is a `pub async fn` that is listed in [`main`]. It runs in a network namespace of its own, so tests run in
//! parallel and may use fixed addresses and ports. See `docs/design/testing.md`.

#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used)] // clippy allows these only in `#[test]` functions

mod alerts;
mod autoscale;
mod chaos;
mod clocks;
mod cluster;
mod configs;
mod continuity;
mod edge;
mod examples;
mod harness;
mod leader;
mod manual;
mod metrics;
mod names;
mod packages;
mod pools;
mod postgres;
mod power;
mod routes;
#[path = "../../../agent/volumes/tests/process/s3_server.rs"]
mod s3_server;
mod security;
mod stack;
mod transition;
mod up;
mod volumes;

use std::{env, process::ExitCode};

use anyhow::Result;
use clap::ValueEnum as _;
use libtest_mimic::{Arguments, Trial};
use skein_tests::{chaos::Case, machines};

macro_rules! tests {
    ($($function:path),* $(,)?) => {
        vec![$(test(stringify!($function), $function)),*]
    };
}

fn main() -> ExitCode {
    let mut tests = tests![
        alerts::a_node_that_goes_is_told_once_and_so_is_its_return,
        autoscale::ten_times_the_load_is_served_and_let_go,
        autoscale::a_leader_that_dies_while_it_grows_or_shrinks_leaves_it_to_the_next,
        autoscale::what_nobody_asks_for_sleeps_and_wakes_for_a_request,
        clocks::a_cluster_that_was_off_for_two_years_returns_by_itself,
        clocks::a_leader_whose_clock_jumps_applies_no_request_twice,
        clocks::a_wrong_clock_is_named_and_only_has_to_be_corrected,
        cluster::a_cluster_lives_through_everything,
        configs::an_edited_config_is_a_rollout_and_restarts_need_no_master,
        continuity::no_request_is_lost,
        continuity::who_is_killed_takes_no_request_along,
        edge::a_port_of_the_node_and_a_front_balancer,
        examples::jobs_run_to_their_end_before_what_needs_them,
        examples::a_schedule_is_listed_run_by_hand_and_suspended,
        examples::probes_decide_who_is_ready_and_who_is_restarted,
        examples::a_rollout_goes_by_its_canary_and_back_on_demand,
        examples::instances_go_where_they_are_wanted,
        examples::what_must_be_so_is_so,
        examples::who_matters_less_gives_way_and_never_too_many_at_once,
        examples::requests_are_shared_as_it_says,
        examples::who_is_near_answers_first,
        examples::a_canary_gets_its_share_until_it_is_promoted,
        examples::datagrams_reach_all_instances_through_every_node,
        harness::a_power_loss_keeps_only_synced_writes,
        harness::machines_are_separate_and_can_be_unplugged_and_frozen,
        harness::a_failed_test_leaves_nothing_behind,
        leader::killed_leaders_leave_no_trace,
        manual::addresses::all_masters_move_to_other_addresses,
        manual::backup::a_restored_cluster_adopts_what_is_newer_than_the_backup,
        manual::lost_masters::the_last_master_goes_on_alone_and_gets_two_others,
        manual::nodes::a_node_is_maintained_as_the_manual_says,
        manual::rebuild::a_cluster_is_rebuilt_from_nothing_but_backups,
        metrics::a_prometheus_reads_the_whole_cluster,
        names::services_talk_by_name_while_they_come_go_and_nobody_governs,
        names::what_an_image_exposes_is_reached_by_name_also_after_a_restart_without_masters,
        packages::packages_install_upgrade_and_purge,
        pools::a_burst_gets_its_nodes_and_they_go_again_whoever_leads,
        pools::the_example_provider_starts_and_stops_an_agent,
        postgres::a_database_continues_on_another_node_with_all_rows_of_its_backup,
        power::a_node_that_loses_power_is_replaced_and_rejoins,
        power::a_node_that_returns_in_time_restarts_its_instances_in_place,
        power::a_frozen_node_is_replaced_and_removes_its_containers_later,
        routes::services_share_a_port_and_a_new_certificate_ends_no_connection,
        security::a_secret_is_only_in_the_memory_of_its_nodes,
        security::users_do_what_their_roles_permit_and_are_named,
        security::standard_clients_need_only_the_certificate_and_a_token,
        security::killed_processes_return_but_a_removed_node_needs_a_new_token,
        stack::a_stack_is_deployed_rolled_drained_and_rebalanced,
        transition::a_cluster_is_secured_and_gets_another_key_under_traffic,
        up::one_command_starts_a_secured_cluster_and_another_one_stops_it,
        volumes::a_volume_comes_back_and_moves_to_another_node,
    ];
    tests.extend(tests![packages::lintian_accepts_the_package].into_iter().map(slow));
    for case in Case::value_variants().iter().copied() {
        for seed in chaos::SEEDS {
            let name = format!("chaos::{case}::seed_{seed}");
            let test = test(&name, async move || chaos::masters_lose_no_write(case, seed).await);
            tests.push(if seed == 1 && chaos::FAST.contains(&case) { test } else { slow(test) });
        }
    }
    if let Some(reason) = machines::unavailable() {
        tests = tests.into_iter().map(|test| test.with_kind(reason).with_ignored_flag(true)).collect();
    }
    libtest_mimic::run(&Arguments::from_args(), tests).exit_code()
}

fn test(name: &str, function: impl AsyncFnOnce() -> Result<()> + Send + 'static) -> Trial {
    Trial::test(name, || machines::isolated(function).map_err(|error| format!("{error:?}").into()))
}

/// Skips a test except in `make test-all`.
fn slow(test: Trial) -> Trial {
    test.with_ignored_flag(!runs_all_tests())
}

fn runs_all_tests() -> bool {
    env::var_os("SKEIN_TEST_ALL").is_some()
}
