//! A developer edits one line and deploys it to the private cluster of `--local`.

use crate::checkout::{Checkout, GREETING, SPEC, Stopper, Visitor};
use crate::cluster::free_port;
use crate::report::Show;
use anyhow::ensure;
use std::net::Ipv4Addr;
use std::path::Path;

pub async fn deploy_one_line(home: &Path, relupctl: &Path, show: Show) -> anyhow::Result<()> {
    let checkout = Checkout::of_hello(home, relupctl).await?;
    let _stopper = Stopper(&checkout);
    let run = async |arguments: &str| {
        show.prompt("hello", &[arguments]);
        checkout.expect(0, arguments).await.inspect(|output| show.block(output))
    };
    let port = free_port(&[Ipv4Addr::LOCALHOST])?;
    let check = format!("[[health.check]]\ntcp = \"127.0.0.1:{port}\"");
    checkout.write(SPEC, &format!("name = \"hello\"\nenvironment.PORT = \"{port}\"\n{check}\n"))?;
    checkout.commit("Add a spec").await?;
    run("deploy --local --yes").await?;
    let mut visitor = Visitor::connect((Ipv4Addr::LOCALHOST, port).into()).await?;
    show.say(&format!("\na client connects, and stays connected: {}", visitor.visit().await?));

    show.say(&format!("one line of {GREETING} changes\n"));
    checkout.edit(GREETING, "Hello,", "Welcome back,")?;
    checkout.commit("Welcome visitors back").await?;
    let deployed = run("deploy --local --yes").await?;
    let greeting = visitor.visit().await?;
    ensure!(
        deployed.contains("Hot upgrade from 1.0.0") && greeting == "Welcome back, visitor 2",
        "the app says: {greeting}"
    );
    show.confirmed(&format!("the same connection gets the new text, and the count continues: {greeting}"));

    run("local stop").await?;
    ensure!(visitor.visit().await.is_err(), "the app still runs");
    Ok(())
}
