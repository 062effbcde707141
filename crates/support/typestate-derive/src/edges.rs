//! Edges: the user's functions stay unchanged. Each phase that an edge does not leave gets a hidden method of the same name, with
//! a bound that nothing satisfies.
//!
//! Without it, a call in a wrong phase would fail with "no method named ..", and the message could not describe the graph. With
//! it, name lookup succeeds and the bound fails, with the text of `#[diagnostic::on_unimplemented]`. The alternative, one generic
//! method per name with a trait bound, was rejected: it forwards to moved bodies, must erase whether a future is `Send`, and
//! reports each asynchronous misuse three times, since an opaque type inherits the bound.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{format_ident, quote};
use syn::{ImplItem, Item, parse_quote};

use crate::diagram;
use crate::expand::nested;
use crate::model::{Edge, Family, Machine, PhaseIndex};

/// Adds a line about the edge to the documentation of the user's function, and `#[must_use]` if the function has none.
pub(crate) fn annotate(items: &mut [Item], machine: &Machine, edge: &Edge) {
    let (item, function) = edge.place;
    let Some(Item::Impl(block)) = items.get_mut(item) else { return };
    let Some(ImplItem::Fn(function)) = block.items.get_mut(function) else { return };
    let line = diagram::doc_line(machine, edge);
    function.attrs.push(parse_quote!(#[doc = ""]));
    function.attrs.push(parse_quote!(#[doc = #line]));
    if !function.attrs.iter().any(|attr| attr.path().is_ident("must_use")) {
        let message = format!("`{}` consumes the machine and returns it in its next phase", edge.name);
        function.attrs.push(parse_quote!(#[must_use = #message]));
    }
}

/// Generates hidden methods for the calls that a phase does not permit, such as `stop` in the phase `Booting`. Such a call then
/// fails to compile with a message that names the phase.
pub(crate) fn rejecting_methods(machine: &Machine) -> TokenStream {
    let families = machine.families();
    let rejected = |phase| families.iter().filter(move |family| !taken(machine, family, phase));
    let phases = 0..machine.phases.len();
    let bounds =
        phases.clone().flat_map(|phase| rejected(phase).map(move |family| bound(machine, family, phase)));
    let impls = phases.map(|phase| {
        let methods = rejected(phase).map(|family| rejecting_method(machine, family, phase));
        let (ident, from) = (&machine.ident, &machine.phase(phase).ident);
        quote! {
            // Lints already check the edge itself, where the user can react to them.
            #[doc(hidden)]
            #[allow(warnings, clippy::all, clippy::pedantic)]
            impl #ident<#from> { #(#methods)* }
        }
    });
    quote! {
        mod __edges {
            #(#bounds)*
        }
        #(#impls)*
    }
}

fn taken(machine: &Machine, family: &Family<'_>, phase: PhaseIndex) -> bool {
    family.edges.iter().any(|edge| edge.from == phase)
        || machine.plain.iter().any(|(name, at)| name == family.name && *at == Some(phase))
}

/// Generates the trait that a hidden method requires of its phase. No phase implements the trait, so that the compiler prints the
/// trait's own error message. Only `()` implements it, because the compiler would otherwise suggest to write an impl.
fn bound(machine: &Machine, family: &Family<'_>, phase: PhaseIndex) -> TokenStream {
    let (ident, name, from) = (&machine.ident, family.name, &machine.phase(phase).ident);
    let trait_name = bound_name(family, from);
    let vis = nested(&machine.vis);
    let message = format!("`{ident}` cannot `{name}` from phase `{from}`");
    let label = format!("`{name}` is available only in {}", diagram::sources(machine, family));
    let others = (0..machine.phases.len()).filter(|other| *other != phase);
    let notes = std::iter::once(phase).chain(others).map(|phase| diagram::edges_out(machine, phase));
    quote! {
        #[diagnostic::on_unimplemented(message = #message, label = #label, #(note = #notes),*)]
        #vis trait #trait_name {}
        #[diagnostic::do_not_recommend]
        impl #trait_name for () {}
    }
}

/// Generates the hidden method for a call that `phase` does not permit. It has the arguments and the return type of the real
/// method, so that the compiler reports only the wrong phase.
fn rejecting_method(machine: &Machine, family: &Family<'_>, phase: PhaseIndex) -> TokenStream {
    let signature = &family.edges[0].signature;
    let from = &machine.phase(phase).ident;
    let vis = &signature.vis;
    let types = &signature.args;
    let (generics, _, filter) = signature.generics.split_for_impl();
    let filter = filter.map(|filter| &filter.predicates);
    let bound = bound_name(family, from);
    let bounds = format_ident!("__edges", span = family.name.span());
    let mut name = family.name.clone();
    // Errors point at the edge, but the name counts as generated, so that lints ignore it.
    name.set_span(name.span().resolved_at(Span::call_site()));
    let output = &signature.output;
    // A named future type: an opaque type would inherit the bound, and repeat the error at `.await`.
    let output = if signature.is_async { quote!(::core::future::Ready<#output>) } else { output.clone() };
    quote! {
        #vis fn #name #generics (self, #(_: #types),*) -> #output
        where
            // With this binder, the compiler checks the bound at the call instead of here.
            for<'__call> #from: #bounds::#bound,
            #filter
        {
            ::core::unreachable!()
        }
    }
}

/// Returns the name of the trait whose error message rejects a call in the phase `from`, such as `StopFromBooting`.
fn bound_name(family: &Family<'_>, from: &Ident) -> Ident {
    let name = family.name.to_string();
    let name = name.trim_start_matches("r#").split('_').map(|word| {
        let mut chars = word.chars();
        chars.next().map(|first| first.to_ascii_uppercase().to_string() + chars.as_str()).unwrap_or_default()
    });
    format_ident!("{}From{from}", name.collect::<String>(), span = family.name.span())
}
