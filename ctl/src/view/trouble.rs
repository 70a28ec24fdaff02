//! Warns of what is wrong with the instances of an app.

use crate::output::OutputFormat;
use relupd_core::{Message, message};
use relupd_proto::api::v1;

/// A proxy that does not run, or does not accept a change, is one of these problems.
pub(crate) fn note_troubles(format: OutputFormat, app: &v1::App) {
    for instance in app.instances.iter().filter(|instance| !instance.trouble.is_empty()) {
        let context = message!("warning: on {}", instance.node_name);
        format.note(Message::from_line(&instance.trouble).context(context));
    }
}
