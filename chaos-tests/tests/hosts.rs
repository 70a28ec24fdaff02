//! Runs the package on real systemd hosts.

#![allow(clippy::unwrap_used, reason = "helpers may fail the test")]

mod needs_hosts {
    use std::process::Command;

    fn run(arguments: &[&str]) {
        let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
        // The directory may not exist in the images that it builds.
        let output = chaos.args(arguments).env_remove("TMPDIR").output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stdout}\n{stderr}");
    }

    #[test]
    fn a_cluster_installed_from_the_package_hot_upgrades_an_app() {
        run(&["hosts", "--hosts", "3", "smoke"]);
    }

    #[test]
    #[ignore = "slow: make test-all runs it"]
    fn host_variables_hooks_crashes_and_drains_work_under_systemd() {
        run(&["hosts", "--hosts", "3", "smoke", "--full"]);
    }

    #[test]
    fn three_bare_hosts_are_set_up_and_get_a_deploy_over_ssh() {
        run(&["hosts", "--hosts", "3", "setup", "--quick"]);
    }

    #[test]
    #[ignore = "slow: make test-all runs it"]
    fn bare_hosts_are_set_up_and_reached_over_ssh() {
        run(&["hosts", "--hosts", "5", "setup"]);
    }

    #[test]
    fn real_clients_get_one_response_from_the_right_site() {
        run(&["hosts", "--hosts", "1", "sites"]);
    }

    #[test]
    fn hosts_forward_to_their_peers_and_serve_the_certificates_that_one_has_ordered() {
        run(&[
            "hosts",
            "--hosts",
            "3",
            "failover",
            "--case",
            "drain,takeover,second-hop,no-daemons",
            "then",
            "https",
        ]);
    }

    #[test]
    fn adoption_low_ports_and_crashes_at_boot_work_under_systemd() {
        run(&["hosts", "--hosts", "2", "takeover"]);
    }

    /// The suite `zoo` runs the others.
    #[test]
    #[ignore = "slow: make test-all runs it"]
    fn an_ordinary_release_is_deployed_unmodified() {
        run(&["zoo", "plain_mix"]);
    }
}
