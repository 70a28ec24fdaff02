//! `relupctl app certificate`.

use crate::connection::{Session, answer, present};
use crate::files;
use crate::output::human;
use crate::view::certificate::{certificates_table, note_problems};
use clap::Subcommand;
use relupd_core::message;
use relupd_proto::api::v1;
use relupd_release::saved;
use std::path::{Path, PathBuf};

const MAX_MIB: u64 = 1;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the certificates of an app's domains
    ///
    /// Shows when each expires and is renewed, and why one is missing.
    #[command(after_long_help = "Example:\n  relupctl app certificate list shop")]
    List {
        /// Name of the app
        app: String,
    },
    /// Serve your own certificate
    ///
    /// Use this for a CDN's origin certificate, or one from another CA. It replaces the previous one without a restart, and
    /// takes the place of automatic certificates for the domains that it covers. relupd does not renew it.
    #[command(
        after_long_help = "Example:\n  relupctl app certificate set shop --certificate chain.pem --key key.pem"
    )]
    Set {
        /// Name of the app
        app: String,
        /// PEM file with the certificate and its intermediates, or `-` for stdin
        #[arg(long, value_name = "FILE")]
        certificate: PathBuf,
        /// PEM file with the private key, or `-` for stdin [default: the certificate's file]
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
    },
    /// Stop serving your own certificate
    ///
    /// Its domains get automatic certificates if the spec turns them on. Otherwise they are served over HTTP only.
    #[command(after_long_help = "Example:\n  relupctl app certificate remove shop")]
    Remove {
        /// Name of the app
        app: String,
    },
    /// Order missing or due certificates now
    ///
    /// Use this after you have fixed DNS or a firewall. relupd keeps trying without it, but waits longer after each
    /// failure. Without --force, a wait that the CA has asked for is kept.
    #[command(after_long_help = "Example:\n  relupctl app certificate renew shop")]
    Renew {
        /// Name of the app
        app: String,
        /// Replace all automatic certificates and the ACME account, as after a stolen key
        #[arg(long)]
        force: bool,
    },
}

pub(super) async fn run(command: Command, session: &Session) -> anyhow::Result<()> {
    let (mut apps, is_renewal) = (session.apps(), matches!(command, Command::Renew { .. }));
    let (app, note) = match command {
        Command::List { app } => (answer(apps.get_app(v1::GetAppRequest { name: app }).await)?.app, None),
        Command::Set { app, certificate, key } => {
            let chain = read(&certificate)?;
            let key =
                key.filter(|key| *key != certificate).map_or_else(|| Ok(chain.clone()), |key| read(&key))?;
            let set = answer(
                apps.set_certificate(v1::SetCertificateRequest { app, certificate: chain, key }).await,
            )?;
            (set.app, Some("certificate set; the hosts load it within seconds"))
        }
        Command::Remove { app } => {
            let removed = answer(apps.remove_certificate(v1::RemoveCertificateRequest { app }).await)?;
            (removed.app, Some("certificate removed"))
        }
        Command::Renew { app, force } => {
            let renewed = answer(apps.renew_certificates(v1::RenewCertificatesRequest { app, force }).await)?;
            (renewed.app, Some("renewal requested; see its result with `relupctl status`"))
        }
    };
    let app = present(app)?;
    session.format.print(&app.certificates, |_| {
        certificates_table(std::slice::from_ref(&app), human::now())
            .unwrap_or_else(|| format!("app {} has no certificates", app.name))
    })?;
    // The errors from before a renewal would look like its result.
    if !is_renewal {
        note_problems(session.format, &app);
    }
    if let Some(untrusted) = app.certificates.iter().find(|certificate| certificate.untrusted) {
        session.format.note(message!(
            "warning: the certificate from {:?} reaches no trusted root, so browsers will reject it", untrusted.issuer;
            hint: "add your CA's intermediates to the file, and set it again; for a CDN's origin certificate or a \
                   private CA, this is expected"
        ));
    }
    note.into_iter().for_each(|note| session.format.note(note));
    Ok(())
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    if file == Path::new("-") {
        return Ok(files::read_stdin()?.into_bytes());
    }
    // The daemon explains a binary format better than a text decoder would.
    let bytes = files::read(file, MAX_MIB)?;
    Ok(saved::text(&bytes).map_or(bytes, String::into_bytes))
}
