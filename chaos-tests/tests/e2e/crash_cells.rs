//! Selected cells of the crash matrix. The suite `crash-matrix` derives and runs the others.

use chaos_tests::artifacts::Binaries;
use chaos_tests::crash::{CellTransition, CellVerdict, CrashCell, CrashFault, Matrix, ReleaseLayout};
use chaos_tests::report::Show;

async fn run_cells(layout: ReleaseLayout, cells: &[(&str, CrashFault, &str, usize)]) {
    let directory = tempfile::Builder::new().prefix("relupd-e2e-").tempdir().unwrap();
    let binaries = Binaries::of_this_build().unwrap();
    let mut matrix = Matrix::prepare(directory.path(), binaries, layout, Show::Silent).await.unwrap();
    let cell = |(name, fault, point, passage): &(&str, CrashFault, &str, usize)| CrashCell {
        transition: CellTransition::named(name).unwrap(),
        point: (*point).to_owned(),
        passage: *passage,
        fault: *fault,
    };
    matrix.play_all(cells.iter().map(cell).collect()).await.unwrap();
    for outcome in matrix.outcomes() {
        assert!(matches!(outcome.verdict, CellVerdict::Ok { .. }), "{outcome:?}");
    }
}

mod needs_mounts {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_recovers_from_kills_power_cuts_and_full_disks() {
        run_cells(
            ReleaseLayout::Whole,
            &[
                ("first", CrashFault::DiskFull, "write releases/RELEASES", 1),
                ("hot-up", CrashFault::PowerCut, "rename shop/current", 1),
                ("restart-up", CrashFault::KillBoth, "create releases/RELEASES", 1),
                ("overlap-up", CrashFault::KillDaemon, "spawned shop.b", 1),
            ],
        )
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow: make test-all runs it"]
    async fn a_node_recovers_from_lost_replies_and_from_faults_in_a_hold_or_a_push() {
        run_cells(
            ReleaseLayout::Whole,
            &[
                ("hot-up", CrashFault::KillVm, "answered check_install", 2),
                ("hot-down", CrashFault::LostReply, "lose run", 1),
                ("proxy-hold", CrashFault::KillDaemon, "proxy drained", 1),
                ("proxy-safe-point", CrashFault::KillDaemon, "proxy held", 1),
                // The pointers to the version and to its settings cannot be updated atomically.
                ("pair-up", CrashFault::PowerCut, "rename versions/.settings", 1),
                ("push", CrashFault::DiskFull, "write store/incoming", 2),
            ],
        )
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow: make test-all runs it"]
    async fn a_fault_during_an_overlap_leaves_exactly_one_instance() {
        run_cells(
            ReleaseLayout::Whole,
            &[
                ("overlap-up", CrashFault::KillElder, "begin hand_over", 1),
                ("overlap-up", CrashFault::KillYounger, "begin drain_beside", 1),
                ("overlap-settings", CrashFault::PowerCut, "begin end_beside", 1),
                ("overlap-given-up", CrashFault::KillDaemon, "remove shop/trial", 1),
                ("overlap-back", CrashFault::KillDaemon, "begin hand_over", 1),
            ],
        )
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow: make test-all runs it"]
    async fn a_fault_during_an_upgrade_leaves_the_node_on_one_version() {
        run_cells(
            ReleaseLayout::Whole,
            &[
                ("first", CrashFault::KillDaemon, "spawned shop", 1),
                ("hot-up", CrashFault::NoPermission, "create releases/RELEASES", 1),
                ("restart-down", CrashFault::ReadOnly, "write shop/trial", 1),
                ("first-back", CrashFault::KillDaemon, "remove releases/RELEASES", 1),
                ("hot-back", CrashFault::PowerCut, "rename releases/RELEASES", 1),
                ("restart-back", CrashFault::KillVm, "begin observe", 1),
                // The pointers to the version and to its settings cannot be updated atomically.
                ("pair-up", CrashFault::PowerCut, "rename shop/current", 1),
                ("pair-back", CrashFault::KillDaemon, "remove shop/settings", 1),
                ("settings", CrashFault::PowerCut, "rename shop/settings", 1),
                ("settings", CrashFault::KillBoth, "remove shop/settings", 1),
                ("push", CrashFault::PowerCut, "rename store/content", 1),
            ],
        )
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow: make test-all runs it"]
    async fn a_fault_between_two_layouts_leaves_the_node_on_one_version() {
        run_cells(
            ReleaseLayout::Mixed,
            &[
                ("hot-up", CrashFault::PowerCut, "rename shop/current", 1),
                ("hot-up", CrashFault::KillBoth, "remove releases/start_erl.data", 1),
                ("hot-down", CrashFault::PowerCut, "rename releases/start_erl.data", 1),
                ("hot-down", CrashFault::KillBoth, "remove shop/current", 1),
            ],
        )
        .await;
    }
}
