//! `relupctl rollback`.

use crate::connection::shell_word;
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::prompt::risk::Consent;
use crate::rollout::plan;
use crate::rollout::start::Override;
use crate::rollout::unreviewed::{UnreviewedArgs, start_with_consent};
use crate::scope::Scope;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use relupd_core::message;
use relupd_core::risk::{ALLOW_PUBLIC, FORCE, RESTORE_SECRETS, TO};
use relupd_proto::api::v1;

#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    /// Name of the app
    app: String,
    /// Go back to this version from the app's history, instead of the previous revision
    #[arg(long, value_name = "VERSION", value_parser = NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// Go back to the revision with these settings, such as s12, if a version has several
    #[arg(long, value_name = "ID", conflicts_with = "keep_settings", value_parser = NonEmptyStringValueParser::new())]
    settings: Option<String>,
    /// Roll back only the code, and keep the current variables and other settings
    #[arg(long)]
    keep_settings: bool,
    /// Go back to the earlier values of secrets too, instead of keeping those that are running
    #[arg(long, conflicts_with = "keep_settings")]
    restore_secrets: bool,
    /// Show the plan and its risks without starting it
    #[arg(long, conflicts_with_all = ["watch", "detach"])]
    dry_run: bool,
    /// Roll back even across a migration
    #[arg(long)]
    force: bool,
    /// Roll back even if a private site becomes public
    #[arg(long)]
    allow_public: bool,
    #[command(flatten)]
    unreviewed: UnreviewedArgs,
}

pub(crate) async fn run(args: RollbackArgs, scope: &Scope) -> anyhow::Result<Exit> {
    let request = request(&args, scope.own_app())?;
    let session = scope.connect().await?;
    if args.dry_run {
        let command = dry_run_command(&request);
        return plan::show(args.unreviewed.skip.added_to(request), &command, &session).await;
    }
    // Whoever names a revision knows where the rollback leads.
    let is_named = !request.version.is_empty() || !request.settings.is_empty();
    let consent = Consent::new(session.format, args.unreviewed.yes)
        .with_flag(TO, is_named)
        .with_flag(FORCE, args.force)
        .with_flag(RESTORE_SECRETS, args.restore_secrets)
        .with_flag(ALLOW_PUBLIC, args.allow_public);
    start_with_consent(request, session, Override::default(), args.unreviewed, consent).await
}

/// The name of an app starts with a letter, so a word that starts with a digit is a version of the project's app.
fn request(args: &RollbackArgs, own_app: Option<String>) -> anyhow::Result<v1::CreatePlanRequest> {
    let mut request = v1::CreatePlanRequest {
        app: args.app.clone(),
        goal: v1::PlanGoal::Earlier.into(),
        version: args.to.clone().unwrap_or_default(),
        settings: args.settings.clone().unwrap_or_default(),
        keep_settings: args.keep_settings,
        restore_secrets: args.restore_secrets,
        ..Default::default()
    };
    if args.to.is_none() && args.app.starts_with(|c: char| c.is_ascii_digit()) {
        request.version.clone_from(&args.app);
        request.app = own_app.context(
            message!("no app given"; hint: "outside a project, run `relupctl rollback APP --to VERSION`"),
        )?;
    }
    Ok(request)
}

fn dry_run_command(request: &v1::CreatePlanRequest) -> String {
    let mut command = format!("relupctl rollback {} --dry-run", request.app);
    for (option, value) in [("--to", &request.version), ("--settings", &request.settings)] {
        if !value.is_empty() {
            command += &format!(" {option} {}", shell_word(value.clone()));
        }
    }
    if request.keep_settings {
        command += " --keep-settings";
    }
    if request.restore_secrets {
        command += " --restore-secrets";
    }
    command
}
