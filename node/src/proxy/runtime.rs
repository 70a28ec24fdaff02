//! Changes the certificates and the maps of a running worker, without a reload.

use super::master::Master;
use super::names::{LISTED_MAP, LISTED_SUFFIX};
use relupd_core::{Message, ensure, message};
use std::collections::BTreeSet;

/// A command and its payload must fit into a buffer of 16 kB.
const MAX_PAYLOAD: usize = 8 << 10;

impl Master {
    /// Returns whether the worker has accepted it. Its responses are dropped, because they may quote the key.
    pub(super) async fn set_certificate(&self, worker: u32, file: &str, pem: &str) -> Result<bool, Message> {
        let _only_one = self.transaction.lock().await;
        let begun = self.ask_worker(worker, &format!("set ssl cert {file} <<\n{pem}")).await?;
        // A daemon that was killed may have left a transaction open, which blocks all others.
        if let Some((_, rest)) = begun.split_once("ongoing transaction is about '")
            && let Some((abandoned, _)) = rest.split_once('\'')
        {
            self.ask_worker(worker, &format!("abort ssl cert {abandoned}")).await?;
            return Ok(false);
        }
        Ok(begun.contains("Transaction")
            && self.ask_worker(worker, &format!("commit ssl cert {file}")).await?.contains("Success!"))
    }

    /// Returns whether the worker now serves it. It is safe to repeat.
    pub(super) async fn add_certificate(
        &self,
        worker: u32,
        list: &str,
        file: &str,
        pem: &str,
    ) -> Result<bool, Message> {
        self.ask_worker(worker, &format!("new ssl cert {file}")).await?;
        if !self.set_certificate(worker, file, pem).await? {
            return Ok(false);
        }
        let added = self.ask_worker(worker, &format!("add ssl crt-list {list} {file}")).await?;
        Ok(added.contains("Success!") || added.contains("already exists"))
    }

    pub(super) async fn remove_certificate(
        &self,
        worker: u32,
        list: &str,
        file: &str,
    ) -> Result<(), Message> {
        let _only_one = self.transaction.lock().await;
        self.ask_worker(worker, &format!("del ssl crt-list {list} {file}")).await?;
        self.ask_worker(worker, &format!("del ssl cert {file}")).await.map(drop)
    }

    /// The files in one of the worker's lists of certificates. `None` if its configuration has no listed names.
    pub(super) async fn certificates(
        &self,
        worker: u32,
        list: &str,
    ) -> Result<Option<BTreeSet<String>>, Message> {
        if !self.ask_worker(worker, "show map").await?.contains(LISTED_MAP) {
            return Ok(None);
        }
        let shown = self.ask_worker(worker, &format!("show ssl crt-list {list}")).await?;
        let words = shown.split_whitespace().filter(|word| word.ends_with(LISTED_SUFFIX));
        Ok(Some(words.map(str::to_owned).collect()))
    }

    /// Replaces all entries in one step, so that no request sees a part of them.
    pub(super) async fn replace_map(&self, worker: u32, map: &str, entries: &str) -> Result<(), Message> {
        let prepared = self.ask_worker(worker, &format!("prepare map {map}")).await?;
        let version = prepared.trim().strip_prefix("New version created: ");
        let version =
            version.ok_or_else(|| message!("the proxy cannot change {map}: {}", prepared.trim()))?;
        let additions =
            payloads(entries).into_iter().map(|lines| format!("add map @{version} {map} <<\n{lines}"));
        for command in Vec::from_iter(additions.chain([format!("commit map @{version} {map}")])) {
            let response = self.ask_worker(worker, &command).await?;
            ensure!(response.trim().is_empty(), "the proxy did not accept {map}: {}", response.trim());
        }
        Ok(())
    }
}

/// Splits a text between its lines.
fn payloads(text: &str) -> Vec<String> {
    let mut payloads: Vec<String> = Vec::new();
    for line in text.split_inclusive('\n') {
        match payloads.last_mut() {
            Some(last) if last.len() + line.len() <= MAX_PAYLOAD => last.push_str(line),
            Some(_) | None => payloads.push(line.to_owned()),
        }
    }
    payloads
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_map_is_sent_in_whole_lines() {
        let text = "customer.example.com shop/https\n".repeat(1_000);
        let parts = payloads(&text);
        assert!(parts.iter().all(|part| part.len() <= MAX_PAYLOAD && part.ends_with('\n')));
        assert_eq!((parts.len(), parts.concat()), (4, text));
        assert_eq!(payloads(""), [] as [String; 0]);
    }
}
