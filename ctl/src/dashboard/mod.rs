//! Serves the dashboard on the operator's own loopback address. Pages are rendered here, and streamed to the
//! browser section by section.

mod actions;
mod chart;
mod failures;
mod feed;
mod guard;
mod hours;
mod pages;
mod server;
mod timeline;
mod title;
mod usage;
mod widgets;

use crate::connection::{Session, answer};
use crate::error::Context as _;
use futures::StreamExt as _;
use guard::Guard;
use relupd_core::message;
use relupd_proto::api::v1;
use server::Server;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

/// Serves until Ctrl-C. Without a port, the system chooses a free one.
pub(crate) async fn serve(port: Option<u16>, session: Session) -> anyhow::Result<()> {
    answer(session.operators().get_caller(v1::GetCallerRequest {}).await)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port.unwrap_or_default())).await;
    let listener = listener.context(message!("cannot listen on 127.0.0.1"; hint: "choose another --port"))?;
    let guard = Arc::new(Guard::new(listener.local_addr()?));
    let (format, lost) = (session.format, Arc::new(Notify::new()));
    let (replace, sessions) = watch::channel(session);
    let (open, opened) = mpsc::channel(1);
    let router =
        Server { guard: Arc::clone(&guard), sessions: sessions.clone(), open, lost: Arc::clone(&lost) }
            .router();
    let pages = ReceiverStream::new(opened).for_each_concurrent(None, |(page, browser)| {
        Box::pin(pages::stream(page, sessions.borrow().clone(), browser, &lost))
    });
    let reconnect = async {
        loop {
            lost.notified().await;
            let mut session = sessions.borrow().clone();
            if session.reconnect().await.is_ok() {
                replace.send_replace(session);
            }
        }
    };
    let links = async {
        let mut typed = BufReader::new(tokio::io::stdin()).split(b'\n');
        loop {
            let link = guard.new_link().await;
            format.print_next(&serde_json::json!({ "link": link }), |_| link.clone())?;
            format.note("open this link, which works once; press Enter for another one, or Ctrl-C to stop");
            if !matches!(typed.next_segment().await, Ok(Some(_))) {
                return std::future::pending::<anyhow::Result<()>>().await;
            }
        }
    };
    tokio::select! {
        served = axum::serve(listener, router) => served?,
        printed = links => printed?,
        () = pages => {}
        () = reconnect => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    Ok(())
}
