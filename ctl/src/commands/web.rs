//! `relupctl web`.

use crate::connection::Session;
use crate::dashboard;
use crate::error::exit::Exit;

#[derive(Debug, clap::Args)]
pub(crate) struct WebArgs {
    /// Port on 127.0.0.1 [default: any free one]
    #[arg(long)]
    port: Option<u16>,
}

pub(crate) async fn run(args: WebArgs, session: Session) -> anyhow::Result<Exit> {
    dashboard::serve(args.port, session).await?;
    Ok(Exit::Done)
}
