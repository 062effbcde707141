//! The declared machine: its phases and edges, and their positions in the module.

use proc_macro2::{Ident, TokenStream, TokenTree};
use quote::ToTokens;
use syn::{Attribute, Generics, Type, Visibility};

/// Index into [`Machine::phases`].
pub(crate) type PhaseIndex = usize;

pub(crate) struct Machine {
    pub(crate) ident: Ident,
    pub(crate) vis: Visibility,
    /// Index of the machine's struct among the module's items.
    pub(crate) item: usize,
    pub(crate) initial: PhaseIndex,
    pub(crate) phases: Vec<Phase>,
    pub(crate) edges: Vec<Edge>,
    /// Functions of the machine that are not edges, with their phase; `None` if they exist in all phases.
    pub(crate) plain: Vec<(Ident, Option<PhaseIndex>)>,
}

pub(crate) struct Phase {
    pub(crate) ident: Ident,
    pub(crate) terminal: bool,
    pub(crate) docs: Vec<Attribute>,
}

pub(crate) struct Edge {
    pub(crate) name: Ident,
    pub(crate) from: PhaseIndex,
    pub(crate) to: PhaseIndex,
    pub(crate) fails: Option<Type>,
    /// Position of the edge's function: the index of its impl block in the module, and its own index in that block.
    pub(crate) place: (usize, usize),
    pub(crate) signature: Signature,
}

/// Signature of an edge's function, with `Self` replaced by the machine's type.
pub(crate) struct Signature {
    pub(crate) vis: Visibility,
    pub(crate) is_async: bool,
    pub(crate) generics: Generics,
    pub(crate) args: Vec<TokenStream>,
    pub(crate) output: TokenStream,
}

/// Edges with the same name, which leave different phases, such as `stop` in `Joined` and in `Running`.
pub(crate) struct Family<'m> {
    pub(crate) name: &'m Ident,
    pub(crate) edges: Vec<&'m Edge>,
}

impl Machine {
    pub(crate) fn phase(&self, index: PhaseIndex) -> &Phase {
        &self.phases[index]
    }

    pub(crate) fn edges_from(&self, phase: PhaseIndex) -> impl Iterator<Item = &Edge> {
        self.edges.iter().filter(move |edge| edge.from == phase)
    }

    /// Groups the edges by name, in order of declaration.
    pub(crate) fn families(&self) -> Vec<Family<'_>> {
        let mut families: Vec<Family<'_>> = Vec::new();
        for edge in &self.edges {
            match families.iter_mut().find(|family| *family.name == edge.name) {
                Some(family) => family.edges.push(edge),
                None => families.push(Family { name: &edge.name, edges: vec![edge] }),
            }
        }
        families
    }

    /// Returns for each phase whether a path of edges connects it with one of the phases in `start`. The path leads away from
    /// `start` if `forwards` is true, and otherwise towards it.
    pub(crate) fn reached(&self, start: impl IntoIterator<Item = PhaseIndex>, forwards: bool) -> Vec<bool> {
        let mut seen = vec![false; self.phases.len()];
        let mut work: Vec<PhaseIndex> = start.into_iter().collect();
        while let Some(phase) = work.pop() {
            if std::mem::replace(&mut seen[phase], true) {
                continue;
            }
            for edge in &self.edges {
                let (tail, head) = if forwards { (edge.from, edge.to) } else { (edge.to, edge.from) };
                if tail == phase {
                    work.push(head);
                }
            }
        }
        seen
    }
}

impl Edge {
    pub(crate) fn fails_text(&self) -> Option<String> {
        self.fails.as_ref().map(text)
    }
}

/// Formats tokens with normalized spacing. The compiler's own format depends on the spacing of the source, so it cannot be
/// compared.
pub(crate) fn text(tokens: impl ToTokens) -> String {
    fn write(out: &mut String, tokens: TokenStream) {
        for token in tokens {
            match token {
                TokenTree::Group(group) => {
                    let (open, close) = match group.delimiter() {
                        proc_macro2::Delimiter::Parenthesis => ("(", ")"),
                        proc_macro2::Delimiter::Brace => ("{", "}"),
                        proc_macro2::Delimiter::Bracket => ("[", "]"),
                        proc_macro2::Delimiter::None => ("", ""),
                    };
                    out.push_str(open);
                    write(out, group.stream());
                    out.push_str(close);
                }
                TokenTree::Punct(punct) if punct.as_char() == ',' => out.push_str(", "),
                TokenTree::Punct(punct) => out.push(punct.as_char()),
                word => {
                    if out.ends_with(|last: char| last.is_alphanumeric() || last == '_') {
                        out.push(' ');
                    }
                    out.push_str(&word.to_string());
                }
            }
        }
    }
    let mut out = String::new();
    write(&mut out, tokens.into_token_stream());
    out
}

#[cfg(test)]
mod tests {
    use quote::quote;

    use super::text;

    #[test]
    fn text_reads_as_written_whatever_the_spacing() {
        for (tokens, expect) in [
            (quote!(Result<Runner<Running>, BootFailure>), "Result<Runner<Running>, BootFailure>"),
            (quote!(Box<dyn std::error::Error + Send>), "Box<dyn std::error::Error+Send>"),
            (quote!(&'static mut [u8; 4]), "&'static mut[u8;4]"),
            (quote!(pub(crate)), "pub(crate)"),
        ] {
            assert_eq!(text(tokens), expect);
        }
    }
}
