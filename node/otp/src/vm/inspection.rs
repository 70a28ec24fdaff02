//! The request for an inspection of the VM (`relupd_inspect`), and its response.

use super::answers::{as_name, as_text, atoms};
use relupd_release::beam::source_name;
use relupd_release::compare::{
    Changes, HeldFun, HeldShape, Holder, Inspection, PLATFORM, Shape, ShapeChange,
};
use relupd_release::terms::Term;
use std::collections::BTreeSet;

pub(crate) fn map<const N: usize>(pairs: [(&str, Term); N]) -> Term {
    Term::Map(pairs.into_iter().map(|(key, value)| (Term::atom(key), value)).collect())
}

pub(crate) fn names<'a>(names: impl IntoIterator<Item = &'a String>) -> Term {
    atoms(names.into_iter().map(String::as_str))
}

pub(crate) fn binaries(texts: &BTreeSet<String>) -> Term {
    Term::List(texts.iter().map(|text| Term::Binary(text.clone().into_bytes())).collect())
}

pub(crate) fn boolean(value: bool) -> Term {
    Term::atom(if value { "true" } else { "false" })
}

pub(super) fn request(changes: &Changes, children: &BTreeSet<String>) -> Term {
    let changed = changes.loads.iter().map(|load| &load.module).chain(&changes.removes);
    let watched = changes.startup.iter().map(|change| &change.module).chain(&changes.conversions);
    map([
        ("changed", names(changed)),
        ("watched", names(watched)),
        ("shapes", shapes(changes, |_| true)),
        ("loops", system_loops(changes)),
        ("remounts", names(&changes.remounts)),
        ("children", binaries(children)),
        ("platform", atoms(PLATFORM)),
        ("names_holders", boolean(true)),
    ])
}

pub(crate) fn system_loops(changes: &Changes) -> Term {
    let functions = changes.system_loops.iter();
    let call = functions
        .map(|one| vec![Term::atom(&one.module), Term::atom(&one.name), Term::Integer(one.arity.into())]);
    Term::List(call.map(Term::Tuple).collect())
}

pub(crate) fn shapes(changes: &Changes, is_wanted: impl Fn(&ShapeChange) -> bool) -> Term {
    let wanted = (0..).zip(&changes.shapes).filter(|(_, change)| is_wanted(change));
    let described = wanted.map(|(id, change)| {
        let pattern = match &change.shape {
            Shape::Struct { module, keys } => [Term::atom("struct"), Term::atom(module), names(keys)],
            Shape::Tuple { tag, size } => {
                [Term::atom("tuple"), Term::atom(tag), Term::Integer((*size).into())]
            }
            Shape::Plain { size, tables } => {
                [Term::atom("plain"), Term::Integer((*size).into()), names(tables)]
            }
            Shape::Map { has, lacks } => [Term::atom("map"), names(has), Term::atom(lacks)],
        };
        map([
            ("id", Term::Integer(id)),
            ("pattern", Term::Tuple(pattern.into())),
            ("modules", names(&change.modules)),
            ("is_local", boolean(change.is_local)),
        ])
    });
    Term::List(described.collect())
}

/// The response is a list of findings, each with a count.
pub(super) fn parse(answer: &Term) -> Option<Inspection> {
    let mut seen = Inspection::default();
    for entry in answer.as_list()? {
        let [finding, count] = entry.as_tuple()? else { return None };
        let (kind, details) = finding.as_tuple()?.split_first()?;
        add(&mut seen, kind.as_atom()?, details, count.as_u64()?)?;
    }
    seen.skipped.sort();
    Some(seen)
}

fn add(seen: &mut Inspection, kind: &str, details: &[Term], count: u64) -> Option<()> {
    match (kind, details) {
        ("process", [module]) => seen.processes.extend([(as_name(module)?, count)]),
        ("loop", [module]) => seen.loops.extend([(as_name(module)?, count)]),
        ("opaque", [module]) => seen.opaque.extend([(as_name(module)?, count)]),
        ("restarted", [module]) => seen.restarted.extend([as_name(module)?]),
        ("unconvertible", [module]) => seen.unconvertible.extend([as_name(module)?]),
        ("old_code", [module]) => seen.old_code.extend([as_name(module)?]),
        ("unknown_child", [child]) => seen.unknown_children.push(as_text(child)?),
        ("view", []) => seen.views = count,
        ("late", [process]) => seen.skipped.push(format!("the unresponsive process {}", as_text(process)?)),
        ("too_large", [place]) => seen.skipped.push(match holder(place)? {
            Holder::State(module) | Holder::ProcessOf(module) => {
                format!("the large state of {}", source_name(&module))
            }
            Holder::Process => "the large state of a process".to_owned(),
            Holder::Table(table) => format!("the large ETS table {}", source_name(&table)),
            Holder::PersistentTerm | Holder::PersistentKey(_) => "a large persistent term".to_owned(),
        }),
        ("shape", [id, place]) => {
            seen.shapes.push(HeldShape {
                shape: id.as_u64()?.try_into().ok()?,
                holder: holder(place)?,
                count,
            });
        }
        ("function", [module, function, is_old, place]) => seen.funs.push(HeldFun {
            module: as_name(module)?,
            // A fun whose code is gone has no name.
            name: as_name(function).unwrap_or_default(),
            is_old: *is_old == boolean(true),
            holder: holder(place)?,
            count,
        }),
        _ => return None,
    }
    Some(())
}

fn holder(term: &Term) -> Option<Holder> {
    match (term.as_atom(), term.as_tuple()) {
        (Some("process"), _) => Some(Holder::Process),
        (Some("persistent_term"), _) => Some(Holder::PersistentTerm),
        (_, Some([kind, name])) => match kind.as_atom()? {
            "state" => as_name(name).map(Holder::State),
            "process" => as_name(name).map(Holder::ProcessOf),
            "persistent_term" => key(name).map(Holder::PersistentKey),
            _ => as_name(name).map(Holder::Table),
        },
        _ => None,
    }
}

/// An atom, or a tuple of keys.
fn key(term: &Term) -> Option<String> {
    let Some(parts) = term.as_tuple() else { return Some(source_name(term.as_atom()?).to_owned()) };
    Some(format!("{{{}}}", parts.iter().map(key).collect::<Option<Vec<_>>>()?.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_release::terms::consult_one;

    #[test]
    fn a_holder_has_a_name_unless_the_vm_is_older() {
        let parsed = |text: &str| holder(&consult_one(text.as_bytes()).unwrap()).unwrap();
        assert_eq!(parsed("persistent_term."), Holder::PersistentTerm);
        assert_eq!(parsed("process."), Holder::Process);
        assert_eq!(parsed("{process, shop_cart}."), Holder::ProcessOf("shop_cart".to_owned()));
        assert_eq!(parsed("{table, carts}."), Holder::Table("carts".to_owned()));
        assert_eq!(
            parsed("{persistent_term, {'Elixir.Shop', '_'}}."),
            Holder::PersistentKey("{Shop, _}".to_owned())
        );
    }
}
