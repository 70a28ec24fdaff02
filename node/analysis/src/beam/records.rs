//! Record definitions, which only a module's debug information contains.

use super::file::chunks::Chunks;
use relupd_release::terms::{Term, external};
use std::collections::BTreeMap;

/// The field names of each record.
pub type Records = BTreeMap<String, Vec<String>>;

/// `None` if the module has no debug information in Erlang's format. It may be encrypted, or in Elixir's.
pub(super) fn records(chunks: &Chunks<'_>) -> Option<Records> {
    // `{debug_info_v1, erl_abstract_code, {Forms, Options}}`
    let debug_info = external::decode(chunks.get(b"Dbgi")?).ok()?;
    let [_, backend, data] = debug_info.as_tuple()? else { return None };
    if backend.as_atom() != Some("erl_abstract_code") {
        return None;
    }
    let forms = data.as_tuple()?.first()?.as_list()?;
    Some(forms.iter().filter_map(record).collect())
}

/// `{attribute, Anno, record, {Name, Fields}}`
fn record(form: &Term) -> Option<(String, Vec<String>)> {
    let [_, _, kind, definition] = form.as_tuple()? else { return None };
    if kind.as_atom() != Some("record") {
        return None;
    }
    let [name, fields] = definition.as_tuple()? else { return None };
    let fields = fields.as_list()?.iter().map(field).collect::<Option<_>>()?;
    Some((name.as_atom()?.to_owned(), fields))
}

/// `{record_field, Anno, {atom, Anno, Name}}`, optionally with a default, or wrapped in `typed_record_field`.
fn field(form: &Term) -> Option<String> {
    match form.as_tuple()? {
        [kind, inner, _type] if kind.as_atom() == Some("typed_record_field") => field(inner),
        [_, _, name, ..] => Some(name.as_tuple()?.get(2)?.as_atom()?.to_owned()),
        _ => None,
    }
}
