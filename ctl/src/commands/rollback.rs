//! `relupctl rollback`.

use crate::connection::shell_word;
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::rollout::plan;
use crate::rollout::recent::Recent;
use crate::rollout::start::Override;
use crate::rollout::unreviewed::{Consent, start_with_consent};
use crate::scope::Scope;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use relupd_core::message;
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
    /// Roll back only the code, and keep the current variables, secrets and other settings
    #[arg(long)]
    keep_settings: bool,
    /// Watch the rollout until it finishes [default on a terminal]
    #[arg(long, short)]
    watch: bool,
    /// Show the plan without starting it
    #[arg(long, conflicts_with = "watch")]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn run(args: RollbackArgs, scope: &Scope) -> anyhow::Result<Exit> {
    let request = request(&args, scope.own_app())?;
    let session = scope.connect().await?;
    if !args.dry_run {
        return start_with_consent(request, session, args.watch, Override::default(), args.consent).await;
    }
    let recent = Recent::read(&session, &request.app).await;
    let command = dry_run_command(&request);
    let exit = plan::show(args.consent.skip.added_to(request), &command, &session).await?;
    if let Some(failure) = recent.and_then(|recent| recent.undone_deploy()) {
        session.format.note(failure.context("warning"));
    }
    Ok(exit)
}

/// The name of an app starts with a letter, so a word that starts with a digit is a version of the project's app.
fn request(args: &RollbackArgs, own_app: Option<String>) -> anyhow::Result<v1::CreatePlanRequest> {
    let mut request = v1::CreatePlanRequest {
        app: args.app.clone(),
        goal: v1::PlanGoal::Earlier.into(),
        version: args.to.clone().unwrap_or_default(),
        settings: args.settings.clone().unwrap_or_default(),
        keep_settings: args.keep_settings,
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
    command
}
