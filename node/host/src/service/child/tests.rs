use super::*;
use std::path::Path;
use tempfile::TempDir;

fn service() -> (TempDir, ChildService) {
    let directory = tempfile::tempdir().expect("a directory");
    let service = ChildService::open(directory.path()).expect("a service");
    (directory, service)
}

fn shell(script: &str) -> Launch {
    Launch {
        instance: "shop".to_owned(),
        program: "/bin/sh".into(),
        arguments: vec!["-c".to_owned(), script.to_owned()],
        environment: BTreeMap::from([
            ("PATH".to_owned(), "/usr/bin:/bin".to_owned()),
            ("WHO".to_owned(), "web-1".to_owned()),
        ]),
        directory: "/".into(),
        user: None,
    }
}

async fn running(service: &ChildService) -> Option<Identity> {
    match service.state("shop").await.expect("a state") {
        ServiceState::Running { pid, start_time } => Some(Identity { pid, start_time }),
        ServiceState::Stopped => None,
    }
}

/// Waits for a condition. If it never holds, the test runner's timeout fails the test.
async fn until(mut condition: impl AsyncFnMut() -> bool) {
    while !condition().await {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn wait_for_log(service: &ChildService, text: &str) {
    let path = service.log_path("shop");
    until(async || std::fs::read_to_string(&path).unwrap_or_default().contains(text)).await;
}

/// Waits until the script has finished `exec sleep`. A process has no environment during an exec.
async fn wait_for_sleep(service: &ChildService) {
    let pid = running(service).await.expect("it runs").pid;
    let sleeps = || process::name(pid).expect("/proc").is_some_and(|name| name == b"sleep");
    until(async || sleeps() && process::variable(pid, MARK).expect("/proc").is_some()).await;
}

const GRACE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn gives_the_app_its_environment_and_nothing_else() {
    let (_directory, service) = service();
    service.start(&shell("env; echo to stderr >&2; exec sleep 60")).await.expect("started");
    wait_for_log(&service, "to stderr").await;
    let log = std::fs::read_to_string(service.log_path("shop")).expect("a log");
    assert!(log.contains("WHO=web-1\n"), "{log}");
    assert!(!log.contains("CARGO"), "{log}");
    service.stop("shop", GRACE).await.expect("stopped");
    assert_eq!(running(&service).await, None);
}

#[tokio::test]
async fn a_running_instance_is_left_as_it_is() {
    let (_directory, service) = service();
    service.start(&shell("exec sleep 60")).await.expect("started");
    let first = running(&service).await.expect("it runs");
    service.start(&shell("exec sleep 61")).await.expect("nothing to do");
    assert_eq!(running(&service).await, Some(first));
    service.stop("shop", GRACE).await.expect("stopped");
    service.stop("shop", GRACE).await.expect("nothing to do");
}

#[tokio::test]
async fn a_restarted_daemon_finds_the_app() {
    let (directory, first_daemon) = service();
    first_daemon.start(&shell("exec sleep 60")).await.expect("started");
    let identity = running(&first_daemon).await.expect("it runs");
    drop(first_daemon);
    let second_daemon = ChildService::open(directory.path()).expect("a service");
    assert_eq!(running(&second_daemon).await, Some(identity));
    second_daemon.stop("shop", GRACE).await.expect("stopped");
    assert!(!process::is_alive(identity).expect("/proc"));
}

#[tokio::test]
async fn a_daemon_killed_before_recording_the_pid_finds_the_app() {
    let (_directory, service) = service();
    let mark = "0123456789".to_owned();
    service.note("shop", StartStage::Starting { mark: mark.clone() }).await.expect("written");
    assert_eq!(running(&service).await, None);
    let log = service.log("shop").expect("a log");
    let child = service.spawn(&shell("sleep 60; true"), &mark, log).expect("spawned");
    let pid = child.id().expect("a pid");
    reap("shop".to_owned(), pid, child, Exits::default());
    // A process has no mark until it executes its program.
    until(async || running(&service).await.is_some_and(|identity| identity.pid == pid)).await;
    service.start(&shell("exit 1")).await.expect("it runs already");
    service.stop("shop", GRACE).await.expect("stopped");
    assert_eq!(running(&service).await, None);
}

#[tokio::test]
async fn a_record_of_another_boot_or_process_means_stopped() {
    let (_directory, service) = service();
    let own = process::stat(std::process::id()).expect("/proc").expect("this test runs");
    let stage = StartStage::Started { pid: own.pid, start_time: own.start_time };
    let record = ProcessRecord { boot_id: "another".to_owned(), stage };
    service.records.write("shop", &record).expect("written");
    assert_eq!(running(&service).await, None);
    // The pid has been reused, so no signal is sent.
    let stage = StartStage::Started { pid: own.pid, start_time: own.start_time - 1 };
    service.note("shop", stage).await.expect("written");
    assert_eq!(running(&service).await, None);
    service.stop("shop", GRACE).await.expect("there is nothing to stop");
}

#[tokio::test]
async fn an_app_that_ignores_sigterm_is_killed_with_its_children() {
    let (_directory, service) = service();
    let script = "trap '' TERM; sleep 61 & echo child $!; while :; do sleep 1; done";
    service.start(&shell(script)).await.expect("started");
    wait_for_log(&service, "child ").await;
    let log = std::fs::read_to_string(service.log_path("shop")).expect("a log");
    let child: u32 = log.trim().trim_start_matches("child ").parse().expect("a pid");
    service.stop("shop", Duration::from_millis(50)).await.expect("killed");
    assert_eq!(running(&service).await, None);
    until(async || process::stat(child).expect("/proc").is_none_or(|stat| !stat.is_alive())).await;
}

#[tokio::test]
async fn an_app_that_ends_is_noticed_and_its_leftovers_do_not_outlive_the_next_start() {
    let (_directory, service) = service();
    service.start(&shell("sleep 62 & echo child $!; exit 3")).await.expect("started");
    until(async || running(&service).await.is_none()).await;
    wait_for_log(&service, "child ").await;
    let log = std::fs::read_to_string(service.log_path("shop")).expect("a log");
    let child: u32 = log.trim().trim_start_matches("child ").parse().expect("a pid");
    assert!(process::stat(child).expect("/proc").is_some_and(|stat| stat.is_alive()));
    service.start(&shell("exec sleep 60")).await.expect("started again");
    until(async || process::stat(child).expect("/proc").is_none_or(|stat| !stat.is_alive())).await;
    service.stop("shop", GRACE).await.expect("stopped");
}

#[tokio::test]
async fn reports_why_a_start_failed() {
    let (_directory, service) = service();
    let nothing = Launch { program: "/no/such/program".into(), ..shell("") };
    let error = service.start(&nothing).await.expect_err("there is no such program").to_string();
    assert!(error.contains("cannot start shop: /no/such/program in /: No such file"), "{error}");
    assert_eq!(running(&service).await, None);
    let unknown_user = Launch { user: Some("no-such-user".to_owned()), ..shell("") };
    let error = service.start(&unknown_user).await.expect_err("there is no such user").to_string();
    assert!(error.contains("no-such-user"), "{error}");
}

#[tokio::test]
async fn the_records_are_private_to_the_daemon() {
    use std::os::unix::fs::PermissionsExt;
    let (directory, _service) = service();
    let mode =
        std::fs::metadata(Path::new(directory.path()).join("apps")).expect("there").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

/// A sleeping program with this name, which the kernel may truncate in the middle of a character.
fn named(directory: &TempDir, name: &str) -> std::path::PathBuf {
    let program = directory.path().join(name);
    std::fs::copy("/bin/sleep", &program).expect("a copy");
    program
}

#[tokio::test]
async fn stopping_the_app_kills_its_descendants_except_epmd() {
    let (directory, service) = service();
    let epmd = named(&directory, "epmd");
    // Like port programs and epmd, each has its own session, and no parent once the app has exited.
    let script = format!(
        "setsid sleep 63 & setsid sh -c 'exec sleep 64 & exec sleep 65' & setsid {} 66 & wait",
        epmd.display()
    );
    service.start(&shell(&script)).await.expect("started");
    let of_this_test = |name: &[u8], argument: &str| {
        let running = process::all().expect("/proc").into_iter().filter(|stat| stat.is_alive());
        let mut found = running.filter(|stat| {
            let arguments = std::fs::read(format!("/proc/{}/cmdline", stat.pid)).unwrap_or_default();
            process::name(stat.pid).is_ok_and(|found| found.as_deref() == Some(name))
                && arguments.ends_with(format!("\0{argument}\0").as_bytes())
                && process::variable(stat.pid, MARK)
                    .is_ok_and(|mark| mark.is_some_and(|mark| mark.starts_with(&service.marks("shop"))))
        });
        found.next().map(|stat| stat.identity())
    };
    let sleepers = || ["63", "64", "65"].map(|argument| of_this_test(b"sleep", argument));
    until(async || sleepers().iter().all(Option::is_some) && of_this_test(b"epmd", "66").is_some()).await;
    let left = sleepers().map(|found| found.expect("it runs"));
    let epmd = of_this_test(b"epmd", "66").expect("epmd");
    service.stop("shop", GRACE).await.expect("stopped");
    assert!(left.iter().all(|identity| !process::is_alive(*identity).expect("/proc")));
    let epmd = Process::open(epmd).expect("a pidfd").expect("other VMs use it");
    epmd.signal(Signal::KILL).expect("ours");
}

#[tokio::test]
async fn programs_of_others_may_have_any_name() {
    let (directory, service) = service();
    let names = ["\u{dc}berwachungsz\u{e4}hler", ") R (", "a\nb c"].map(|name| named(&directory, name));
    let mut others: Vec<_> = names
        .iter()
        .map(|program| std::process::Command::new(program).arg("67").spawn().expect("another program"))
        .collect();
    service.start(&shell("exec sleep 60")).await.expect("started");
    assert!(running(&service).await.is_some());
    service.stop("shop", GRACE).await.expect("stopped");
    for other in &mut others {
        assert_eq!(other.try_wait().expect("ours"), None, "no other process is killed");
        other.kill().and_then(|()| other.wait()).expect("ours");
    }
}

#[tokio::test]
async fn settings_before_a_trial_are_saved_even_without_a_launch_record() {
    let (_directory, service) = service();
    let version: ReleaseVersion = "0.1.0".parse().expect("a version");
    let planned =
        Launch { environment: BTreeMap::from([("WHO".to_owned(), "web-2".to_owned())]), ..shell("exit 1") };
    service.start(&shell("exec sleep 60")).await.expect("started");
    wait_for_sleep(&service).await;
    service.save_previous(&version, &planned).await.expect("remembered");
    let earlier = service.previous("shop").await.expect("readable").expect("there");
    assert_eq!((earlier.version, earlier.launch), (version.clone(), shell("exec sleep 60")));
    assert_eq!(earlier.instead_of, planned);
    // An older relupd records only the process, which still has its environment.
    service.records.remove::<LaunchRecord>("shop").expect("removed");
    service.save_previous(&version, &planned).await.expect("remembered");
    let earlier = service.previous("shop").await.expect("readable").expect("there").launch;
    assert_eq!(earlier.environment.get("WHO").map(String::as_str), Some("web-1"));
    service.stop("shop", GRACE).await.expect("stopped");
}

#[tokio::test]
async fn the_launch_record_is_saved_if_the_process_shows_no_environment() {
    let (_directory, service) = service();
    let launch = shell("exec env -i sleep 60");
    service.start(&launch).await.expect("started");
    let pid = running(&service).await.expect("it runs").pid;
    until(async || process::name(pid).expect("/proc").is_some_and(|name| name == b"sleep")).await;
    service.save_previous(&"0.1.0".parse().expect("a version"), &shell("exit 1")).await.expect("remembered");
    assert_eq!(service.previous("shop").await.expect("readable").expect("there").launch, launch);
    service.stop("shop", GRACE).await.expect("stopped");
}

#[tokio::test]
async fn a_daemon_without_records_reclaims_only_its_own_apps_process() {
    let ((_lost, first), (_empty, second)) = (service(), service());
    let (root, other_root) = (tempfile::tempdir().expect("a root"), tempfile::tempdir().expect("a root"));
    let launch = Launch { directory: root.path().to_owned(), ..shell("exec sleep 60") };
    first.start(&launch).await.expect("started");
    wait_for_sleep(&first).await;
    let identity = running(&first).await.expect("it runs");
    second.reclaim("shop", other_root.path()).expect("/proc");
    second.reclaim("blog", root.path()).expect("/proc");
    assert_eq!(running(&second).await, None);
    assert_eq!(second.state("blog").await.expect("a state"), ServiceState::Stopped);
    second.reclaim("shop", root.path()).expect("/proc");
    second.start(&launch).await.expect("it runs already");
    assert_eq!(running(&second).await, Some(identity));
    second.stop("shop", GRACE).await.expect("stopped");
    assert!(!process::is_alive(identity).expect("/proc"));
}
