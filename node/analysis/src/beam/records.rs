//! Record definitions, which only a module's debug information contains.

use super::chunks::Chunks;
use relupd_release::terms::{Term, external};
use std::collections::BTreeMap;

/// The field names of each record.
pub type Records = BTreeMap<String, Vec<String>>;

/// `None` if the module has no Erlang debug information.
pub(super) fn records(chunks: &Chunks<'_>) -> Option<Records> {
    // `{debug_info_v1, erl_abstract_code, {Forms, Options}}`
    let debug_info = external::decode(chunks.get(b"Dbgi")?).ok()?;
    let [_, backend, data] = debug_info.as_tuple()? else { return None };
    let forms =
        data.as_tuple()?.first()?.as_list().filter(|_| backend.as_atom() == Some("erl_abstract_code"))?;
    Some(forms.iter().filter_map(record).collect())
}

/// `{attribute, Anno, record, {Name, Fields}}`
fn record(form: &Term) -> Option<(String, Vec<String>)> {
    let [_, _, kind, definition] = form.as_tuple()? else { return None };
    let [name, fields] = definition.as_tuple().filter(|_| kind.as_atom() == Some("record"))? else {
        return None;
    };
    Some((name.as_atom()?.to_owned(), fields.as_list()?.iter().map(field).collect::<Option<_>>()?))
}

/// `{record_field, Anno, {atom, Anno, Name}}`, optionally with a default, or wrapped in `typed_record_field`.
fn field(form: &Term) -> Option<String> {
    match form.as_tuple()? {
        [kind, inner, _type] if kind.as_atom() == Some("typed_record_field") => field(inner),
        [_, _, name, ..] => Some(name.as_tuple()?.get(2)?.as_atom()?.to_owned()),
        _ => None,
    }
}
