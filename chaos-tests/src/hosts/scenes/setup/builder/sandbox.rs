//! What a build on the builder cannot do.

use super::Scene;
use crate::hosts::scenes::setup::CTRL_C;
use crate::hosts::scenes::setup::laptop::PATIENCE;
use crate::wait;
use anyhow::{Context as _, ensure};

/// Prints each thing that a build can reach, but should not.
const LOOK_AROUND: &str = "id -un; cat /proc/self/oom_score_adj; grep NoNewPrivs /proc/self/status
for path in /opt/hello /var/lib/relupd /var/lib/relupd-app /run/relupd /etc/relupd/relupd.toml /root/.ssh /home/ada; do
    ! test -e $path || echo sees $path
done
for path in /usr /etc /; do ! touch $path/file 2>/dev/null || echo writes $path; done
! grep -qs beam /proc/*/comm || echo sees the app
perl -e 'syscall 437, -1, 0, 0, 0; print qq(lacks openat2\\n) if $!{ENOSYS}'
echo looked; exit 1";

impl Scene<'_> {
    /// `build` are more lines for `[build]`.
    pub(super) async fn sees_nothing(&self, build: &str) -> anyhow::Result<String> {
        self.with_command(build, &format!("echo origin: ${{ORIGIN:-}}; {LOOK_AROUND}"))?;
        let expected = "relupd-build\n1000\nNoNewPrivs:\t1\nlooked";
        self.laptop.says(1, "deploy --yes", &[expected, "nothing was deployed"]).await
    }

    pub(super) async fn is_limited(&self) -> anyhow::Result<()> {
        let builder = self.builder();
        self.with_command("", "touch /build/began; sleep 1000")?;
        let mut terminal = self.laptop.terminal(self.hosts.relupctl(), "deploy --yes")?;
        let homes = builder.path("/var/cache/relupd-build/homes")?;
        let began = homes.read_dir()?.next().context("no project has been built")??.path().join("began");
        wait::until("the build runs", PATIENCE, async || Ok(began.exists().then_some(()))).await?;
        for limit in ["MemoryMax", "CPUQuotaPerSecUSec", "TasksMax"] {
            ensure!(builder.unit("relupd-build", limit).await? != "infinity", "a build has no {limit}");
        }
        terminal.answer("Building", CTRL_C).await?;
        terminal.end(1).await?;
        let has_ended =
            async || Ok((builder.unit("relupd-build", "ActiveState").await? == "inactive").then_some(()));
        wait::until("the build has ended", PATIENCE, has_ended).await?;

        builder.write("/etc/default/relupd-build", "DISK_MB=200\n")?;
        self.with_command("", "head -c 250M /dev/zero >/build/large; sleep 1000")?;
        self.laptop.says(1, "deploy --yes", &["more than 200 MB of disk"]).await?;
        ensure!(!began.exists(), "the files of the stopped build are still there");
        builder.write("/etc/default/relupd-build", "")?;
        builder.run(&["systemctl", "is-system-running"]).await.map(drop)
    }

    fn with_command(&self, build: &str, command: &str) -> anyhow::Result<()> {
        self.with_build(&format!("{build}\narchive = 'none'\ncommand = '''{command}'''"))
    }
}
