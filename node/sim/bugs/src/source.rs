//! A Rust file whose functions choose at run time between their original and their patched bodies.

use anyhow::ensure;
use syn::visit_mut::VisitMut;
use syn::{Block, File, ImplItemFn, ItemFn, ReturnType, Signature, TraitItemFn, Type, parse_quote};

pub(crate) struct Source {
    /// The file without the bodies that a bug may change.
    outline: File,
    original: Vec<Block>,
    merged: Vec<Block>,
}

impl Source {
    pub(crate) fn parse(text: &str) -> syn::Result<Self> {
        let mut outline = syn::parse_file(text)?;
        let mut original = Vec::new();
        EachBody(|body| original.push(std::mem::replace(body, parse_quote!({}))))
            .visit_file_mut(&mut outline);
        Ok(Self { outline, merged: original.clone(), original })
    }

    pub(crate) fn add_bug(&mut self, bug: &str, patched: &str) -> anyhow::Result<()> {
        let patched = Self::parse(patched)?;
        ensure!(
            patched.outline == self.outline,
            "a bug may change only the bodies of functions that are not `const` and do not return `impl Trait`"
        );
        ensure!(patched.original != self.original, "it changes no code");
        for ((original, buggy), merged) in self.original.iter().zip(patched.original).zip(&mut self.merged) {
            if buggy != *original {
                *merged = parse_quote!({
                    static HAS_BUG: ::std::sync::LazyLock<bool> = ::std::sync::LazyLock::new(|| {
                        ::std::env::var("RELUPD_BUG").is_ok_and(|name| name == #bug)
                    });
                    if *HAS_BUG #buggy else #merged
                });
            }
        }
        Ok(())
    }

    pub(crate) fn render(mut self) -> String {
        let mut bodies = self.merged.into_iter();
        EachBody(|body| *body = bodies.next().expect("one for each function"))
            .visit_file_mut(&mut self.outline);
        prettyplease::unparse(&self.outline)
    }
}

/// Visits function bodies in source order. A nested function is part of the body that contains it.
struct EachBody<F: FnMut(&mut Block)>(F);

impl<F: FnMut(&mut Block)> EachBody<F> {
    /// Skips functions that cannot switch: a `const fn` cannot read a variable, and `impl Trait` stands for one type.
    fn visit(&mut self, signature: &Signature, body: &mut Block) {
        let is_opaque = matches!(&signature.output, ReturnType::Type(_, output) if matches!(**output, Type::ImplTrait(_)));
        if signature.constness.is_none() && !is_opaque {
            self.0(body);
        }
    }
}

impl<F: FnMut(&mut Block)> VisitMut for EachBody<F> {
    fn visit_item_fn_mut(&mut self, function: &mut ItemFn) {
        self.visit(&function.sig, &mut function.block);
    }

    fn visit_impl_item_fn_mut(&mut self, function: &mut ImplItemFn) {
        self.visit(&function.sig, &mut function.block);
    }

    fn visit_trait_item_fn_mut(&mut self, function: &mut TraitItemFn) {
        if let Some(body) = &mut function.default {
            self.visit(&function.sig, body);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    const PROGRAM: &str = r#"
        const BASE: u8 = 0;
        pub const fn fixed() -> u8 { 4 }
        pub fn opaque() -> impl Copy { 6 }
        struct Item;
        trait Priced { fn price(&self) -> u8 { 1 } }
        impl Priced for Item {}
        impl Item { fn count(&self) -> u8 { 2 } }
        fn main() { print!("{BASE} {} {} {}", Item.price(), Item.count(), 3) }
    "#;

    #[test]
    fn the_program_has_only_the_selected_bug() {
        let mut source = Source::parse(PROGRAM).unwrap();
        source.add_bug("one", &PROGRAM.replace('2', "7")).unwrap();
        source.add_bug("all", &PROGRAM.replace(['1', '2', '3'], "9")).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let (file, program) = (directory.path().join("main.rs"), directory.path().join("main"));
        std::fs::write(&file, source.render()).unwrap();
        assert!(Command::new("rustc").arg(file).arg("-o").arg(&program).status().unwrap().success());

        for (bug, expected) in [("", "0 1 2 3"), ("one", "0 1 7 3"), ("all", "0 9 9 9")] {
            let output = Command::new(&program).env("RELUPD_BUG", bug).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{bug}");
        }
    }

    #[test]
    fn a_patch_that_cannot_be_switched_is_refused() {
        let error =
            |patched: &str| Source::parse(PROGRAM).unwrap().add_bug("bug", patched).unwrap_err().to_string();
        for fixed in ['0', '4', '6'] {
            assert!(error(&PROGRAM.replace([fixed, '2'], "5")).contains("only the bodies"));
        }
        assert!(error(&format!("{PROGRAM} // a comment")).contains("no code"));
    }
}
