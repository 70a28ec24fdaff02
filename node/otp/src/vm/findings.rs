//! Parses the response to an inspection of the VM (`relupd_inspect`).

use super::answers::{as_name, as_text};
use super::inspection::boolean;
use relupd_analysis::{BootRecord, HeldFun, HeldShape, Inspection, Place};
use relupd_release::function::{FunctionId, source_name};
use relupd_release::terms::Term;
use relupd_release::verdict::{Holder, holder_name};

/// The response is a list of findings, each with a count.
pub(super) fn parse(answer: &Term) -> Option<Inspection> {
    let (mut seen, mut record, mut has_record) = (Inspection::default(), BootRecord::default(), false);
    for entry in answer.as_list()? {
        let [finding, count] = entry.as_tuple()? else { return None };
        let (kind, details) = finding.as_tuple()?.split_first()?;
        has_record |= kind.as_atom()? == "boot_record";
        add(&mut seen, &mut record, kind.as_atom()?, details, count.as_u64()?)?;
    }
    seen.boot = has_record.then_some(record);
    seen.skipped.sort();
    Some(seen)
}

fn add(
    seen: &mut Inspection,
    record: &mut BootRecord,
    kind: &str,
    details: &[Term],
    count: u64,
) -> Option<()> {
    match (kind, details) {
        ("process", [module]) => seen.processes.extend([(as_name(module)?, count)]),
        ("loop", [module]) => seen.loops.extend([(as_name(module)?, count)]),
        ("opaque", [module]) => seen.opaque.extend([(as_name(module)?, count)]),
        ("restarted", [module]) => seen.restarted.extend([as_name(module)?]),
        ("unsupervised", [module]) => seen.unsupervised.extend([as_name(module)?]),
        ("unconvertible", [module]) => seen.unconvertible.extend([as_name(module)?]),
        ("old_code", [module]) => seen.old_code.extend([as_name(module)?]),
        ("unknown_child", [child]) => seen.unknown_children.push(as_text(child)?),
        ("job", [id, conflict]) => {
            *seen.jobs.entry(id.as_u64()?).or_default() |= conflict.as_atom()? == "module"
        }
        ("view", []) => seen.views = count,
        ("channel", []) => seen.channels = count,
        ("listed_by", [id, module]) => {
            record.listed_by.entry(usize::try_from(id.as_u64()?).ok()?).or_default().insert(as_name(module)?);
        }
        ("late" | "too_large" | "unknown_term", [what]) => seen.skipped.push(place(kind, what)?),
        ("unsearched" | "closure" | "stack_fun", [name, why]) => {
            let places = match kind {
                "unsearched" => &mut seen.unsearched,
                "closure" => &mut seen.closures,
                _ => &mut seen.stack_funs,
            };
            let [kind, what] = why.as_tuple()? else { return None };
            let (name, place) = (as_name(name)?, place(kind.as_atom()?, what)?);
            // The findings come in no particular order.
            let known = places.entry(name).or_insert_with(|| place.clone());
            *known = place.min(known.clone());
        }
        ("holders", []) => {
            seen.holders.get_or_insert_default();
        }
        ("holder", [kind, name]) => {
            seen.holders.get_or_insert_default().insert((existing(kind.as_atom()?, as_name(name)?)?, count));
        }
        ("unrun", [module, name, arity]) => {
            seen.unrun.insert(FunctionId::new(&as_name(module)?, &as_name(name)?, arity.as_u64()?));
        }
        ("waiting_at_boot", [module]) => record.waiting.extend([as_name(module)?]),
        // Only the daemons of 0.6.0 need this.
        ("thorough", []) => {}
        ("repeats_checks", []) => seen.repeats_checks = true,
        ("old_funs", [module]) => seen.with_old_funs.extend([as_name(module)?]),
        ("idle_child", [module]) => seen.idle_children.extend([as_name(module)?]),
        ("boot_record", [is_complete]) => record.is_complete = *is_complete == boolean(true),
        ("at_boot", [id]) => record.found.extend([usize::try_from(id.as_u64()?).ok()?]),
        ("unfinished", [module]) => record.unfinished.extend([as_name(module)?]),
        ("started_later", [module]) => record.started_later.extend([as_name(module)?]),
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

fn existing(kind: &str, name: String) -> Option<Place> {
    match kind {
        "table" => Some(Place::Table(name)),
        "tables" => Some(Place::Tables(name)),
        "term" => Some(Place::Term(name)),
        "connections" => Some(Place::Connections(name)),
        "running" => Some(Place::Running(name)),
        "dictionary" => Some(Place::Dictionary(name)),
        "tracked" => Some(Place::Tracked),
        _ => None,
    }
}

/// Something that could not be searched, in words.
fn place(kind: &str, what: &Term) -> Option<String> {
    Some(match kind {
        "late" => format!("the unresponsive process {}", as_text(what)?),
        "process" => format!("a process in {}", source_name(&as_name(what)?)),
        "unknown_term" => format!("a value of an unknown type in {}", holder_name(&holder(what)?, 1)),
        _ => match holder(what)? {
            Holder::State(module) | Holder::ProcessOf(module) => {
                format!("the large state of {}", source_name(&module))
            }
            Holder::Process | Holder::Timer => "the large state of a process".to_owned(),
            Holder::Table(table) => format!("the large or busy ETS table {}", source_name(&table)),
            Holder::Dets(table) => format!("the large DETS table {}", source_name(&table)),
            Holder::Environment => "the large application environment".to_owned(),
            Holder::PersistentTerm | Holder::PersistentKey(_) => "a large persistent term".to_owned(),
        },
    })
}

fn holder(term: &Term) -> Option<Holder> {
    match (term.as_atom(), term.as_tuple()) {
        (Some("process"), _) => Some(Holder::Process),
        (Some("persistent_term"), _) => Some(Holder::PersistentTerm),
        (_, Some([kind, name])) => match kind.as_atom()? {
            "state" => as_name(name).map(Holder::State),
            "process" => as_name(name).map(Holder::ProcessOf),
            "persistent_term" => key(name).map(Holder::PersistentKey),
            "dets" => key(name).map(Holder::Dets),
            "environment" => Some(Holder::Environment),
            "timer" => Some(Holder::Timer),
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
    use std::process::Command;

    /// So many processes are divided among workers. One in ten servers holds the tuple.
    const CROWD: &str = "
        for number <- 1..2000, do: Agent.start(fn -> {if(rem(number, 10) == 0, do: :cart, else: :basket), []} end)
        for _ <- 1..3, do: :proc_lib.spawn(:timer, :sleep, [:infinity])
        shape = %{id: 0, pattern: {:tuple, :cart, 2}, modules: [], is_local: false}
        found = :relupd_inspect.observe(%{changed: [:timer], kept_funs: [], watched: [:erl_eval], shapes: [shape],
                                          loops: [], remounts: [], children: [], platform: [:kernel, :stdlib],
                                          boot: [], changed_funs: [], near: %{}, timed: []})
        :io.format(\"~w.\", [found])";

    #[test]
    fn each_process_of_a_crowd_is_counted_once() {
        let modules = concat!(env!("CARGO_MANIFEST_DIR"), "/src/vm");
        let output = Command::new("elixir").args(["-pa", modules, "-e", CROWD]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let seen = parse(&consult_one(&output.stdout).unwrap()).unwrap();
        assert_eq!(seen.shapes, [HeldShape { shape: 0, holder: Holder::Process, count: 200 }]);
        assert_eq!((seen.processes["erl_eval"], seen.loops["timer"]), (2000, 3));
    }

    #[test]
    fn a_holder_has_a_name_if_the_vm_reports_one() {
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
