//! The rules by tables of lists, and the list of two small crates.

use std::path::Path;
use std::process::Command;

use crate::compare::compare;
use crate::documents::Documents;
use crate::entry::Face;
use crate::{ROOT, additions, list, rustdoc};

/// `expected` is what every break has to say, in order.
#[track_caller]
fn check(old: &str, new: &str, expected: &[&str]) {
    let faces = [old, new].map(|text| Face::parse(text).unwrap());
    let found: Vec<String> = compare(&faces[0], &faces[1])
        .breaks
        .into_iter()
        .map(|one| format!("{} {}", one.path, one.what))
        .collect();
    let fits = found.len() == expected.len()
        && found.iter().zip(expected).all(|(found, expected)| found.contains(expected));
    assert!(fits, "{old}\n→\n{new}\nfound: {found:#?}\nexpected: {expected:#?}");
}

#[test]
fn what_is_there_has_to_stay() {
    let rows: [(&str, &str, &[&str]); 15] = [
        ("fn taskd::f  fn()", "fn taskd::f  fn()\nfn taskd::g  fn()", &[]),
        ("fn taskd::f  fn()", "", &["taskd::f is gone"]),
        ("fn taskd::f  fn()", "fn taskd::f  const fn()", &[]),
        ("fn taskd::f  const fn()", "fn taskd::f  fn()", &["was `const fn()`"]),
        ("fn taskd::f  fn(u8)", "fn taskd::f  fn(u16)", &["was `fn(u8)` and is `fn(u16)`"]),
        ("fn taskd::f  fn()", "const taskd::f  fn()", &["taskd::f is gone"]),
        // What follows from a type that is gone is not said again.
        (
            "mod taskd::m\nstruct taskd::m::A\nfn taskd::m::A::f  fn()\nfn taskd::g  fn(taskd::m::A)",
            "fn taskd::g  fn()",
            &["taskd::m is gone"],
        ),
        ("struct taskd::A", "enum taskd::A", &["was a struct and is an enum"]),
        ("field taskd::A::x  u8", "field taskd::A::x  u16", &["was `u8`"]),
        ("impl taskd::A  Clone; Debug", "impl taskd::A  Debug", &["taskd::A no longer implements `Clone`"]),
        ("impl taskd::A as Deref  Target = u8", "impl taskd::A as Deref  Target = u16", &["Target = u8"]),
        ("extern tokio  1", "extern tokio  2", &["tokio was version 1 and is 2"]),
        ("fn taskd::f  fn(T0)  where T0: Clone; T0: Copy", "fn taskd::f  fn(T0)  where T0: Copy", &[]),
        ("fn taskd::f  fn(T0)", "fn taskd::f  fn(T0)  where T0: Copy", &["asks for `T0: Copy` now"]),
        ("fn taskd::f  fn(&T0)  where T0: ?Sized", "fn taskd::f  fn(&T0)", &["asks for `T0: Sized` now"]),
    ];
    for (old, new, expected) in rows {
        check(old, new, expected);
    }
}

#[test]
fn a_new_default_bound_breaks_only_generic_types() {
    for (name, expected) in [("taskd::A", &[][..]), ("taskd::A<T0>", &["Default` now"])] {
        let old = format!("impl {name} as Deref  Target = u8");
        check(&old, &format!("{old}  where {name}: Default"), expected);
    }
}

#[test]
fn an_old_path_may_lead_elsewhere() {
    let old = "mod taskd::m\nstruct taskd::m::A\nfn taskd::m::A::f  fn(&self) -> taskd::m::A";
    let moved = "struct taskd::B\nfn taskd::B::f  fn(&self) -> taskd::B\nmod taskd::m\n";
    check(old, &format!("{moved}use taskd::m::A  taskd::B"), &[]);
    check(old, &format!("{moved}type taskd::m::A  taskd::B"), &[]);
    check(old, moved, &["taskd::m::A is gone"]);
    // The whole module, in another crate under another name.
    let module = "mod taskd::n\nstruct taskd::n::A\nfn taskd::n::A::f  fn(&self) -> taskd::n::A\n";
    check(old, &format!("{module}use taskd::m  taskd::n"), &[]);
    // Nobody can write `use Old::Variant` or `Old(1)` through a type alias.
    check("enum taskd::A", "enum taskd::B\ntype taskd::A  taskd::B", &["`pub use"]);
    check("struct taskd::A  (u8)", "struct taskd::B  (u8)\ntype taskd::A  taskd::B", &["`pub use"]);
    // Both names of one type, as programs may mix them.
    let both = "struct taskd::A\nuse taskd::m::A  taskd::A\nmod taskd::m\n";
    check(both, "struct taskd::A\nstruct taskd::m::A\nmod taskd::m", &["no longer the same as `taskd::A`"]);
    check("type taskd::T  Vec<u8>", "type taskd::T  Vec<u16>", &["stood for `Vec<u8>`"]);
    check("type taskd::T  taskd::A\nstruct taskd::A", "struct taskd::T\nuse taskd::A  taskd::T", &[]);
}

#[test]
fn types_without_a_path_may_have_any_name() {
    let old = "fn taskd::f  fn() -> unnamed::A\nstruct unnamed::A\nfn unnamed::A::now  fn(&self)";
    check(old, &old.replace("unnamed::A", "unnamed::B"), &[]);
    check(old, &old.replace("unnamed::A", "taskd::A"), &[]);
    check(old, "fn taskd::f  fn() -> unnamed::B\nstruct unnamed::B", &["unnamed::A::now is gone"]);
    check(
        &format!("{old}\nfn taskd::g  fn(unnamed::A)"),
        &format!("{old}\nfn taskd::g  fn(unnamed::B)\nstruct unnamed::B"),
        &["taskd::g was"],
    );
}

#[test]
fn additions_break_only_who_has_to_know_them() {
    let rows: [(&str, &str, &[&str]); 17] = [
        (
            "fn taskd::f  fn() -> unnamed::E\nenum unnamed::E",
            "fn taskd::f  fn() -> unnamed::E\nenum unnamed::E\nvariant unnamed::E::New",
            &[],
        ),
        ("enum taskd::E", "enum taskd::E\nvariant taskd::E::New", &["taskd::E::New is new"]),
        ("enum taskd::E  grows", "enum taskd::E  grows\nvariant taskd::E::New", &[]),
        ("enum taskd::E", "enum taskd::E  grows", &["`non_exhaustive` now"]),
        ("", "enum taskd::E\nvariant taskd::E::New", &[]),
        ("struct taskd::S  {}", "struct taskd::S  {}\nfield taskd::S::x  u8", &["taskd::S::x is new"]),
        ("struct taskd::S  {..}", "struct taskd::S  {..}\nfield taskd::S::x  u8", &[]),
        ("struct taskd::S  public", "struct taskd::S  public\nfield taskd::S::x  u8", &[]),
        ("struct taskd::S  {..}", "struct taskd::S", &["can no longer be built"]),
        ("struct taskd::S  public", "struct taskd::S", &[]),
        ("struct taskd::S  (u8)", "struct taskd::S  (u8, u8)", &["was `(u8)`"]),
        ("struct taskd::S  unit", "struct taskd::S  {..}", &["was `unit`"]),
        (
            "enum taskd::E\nvariant taskd::E::V  {}",
            "enum taskd::E\nvariant taskd::E::V  {}\nfield taskd::E::V::x  u8",
            &["taskd::E::V::x is new"],
        ),
        ("trait taskd::T", "trait taskd::T\nrequired taskd::T::f  fn()", &["taskd::T::f is new"]),
        ("trait taskd::T", "trait taskd::T\nprovided taskd::T::f  fn()", &[]),
        ("trait taskd::T  closed", "trait taskd::T  closed\nrequired taskd::T::f  fn()", &[]),
        ("trait taskd::T", "trait taskd::T  : Send", &["asks who implements it for `Send`"]),
    ];
    for (old, new, expected) in rows {
        check(old, new, expected);
    }
}

#[test]
fn who_implements_a_trait_needs_its_methods_as_they_were() {
    let old = "trait taskd::T  dyn\nprovided taskd::T::f  fn(T0)  where T0: Clone";
    check(old, &old.replace("provided", "required"), &["has no default any more"]);
    check(old, &old.replace("  where T0: Clone", ""), &["put the bounds back"]);
    check(old, &old.replace("  dyn", ""), &["can no longer be used as `dyn`"]);
    check(old, &old.replace("  dyn", "  closed dyn"), &["can no longer be implemented"]);
    let closed = old.replace("  dyn", "  closed dyn");
    check(&closed, &closed.replace("  where T0: Clone", "").replace("provided", "required"), &[]);
}

/// Returns the additions of `new` over `old`, and the paths of the new types that cannot grow.
fn added(old: &str, new: &str) -> (String, Vec<String>) {
    let [old, new] = [old, new].map(|text| Face::parse(text).unwrap());
    let compared = compare(&old, &new);
    let releases = [(old, compared)];
    let exhaustive = additions::exhaustive(&new, &releases).into_iter().map(|one| one.path).collect();
    (additions::find(&new, &releases).to_string(), exhaustive)
}

#[test]
fn every_unreleased_entry_is_an_addition() {
    let old = "struct taskd::m::A  {..}\nimpl taskd::m::A  Clone\nfn taskd::m::A::f  fn()\n";
    assert_eq!(added(old, old).0, "");
    for line in [
        "fn taskd::g  fn()\n",
        "fn taskd::m::A::g  fn()\n",
        "field taskd::m::A::x  u8\n",
        "impl taskd::m::A  Debug\n",
        "use taskd::z::A  taskd::m::A\n",
        "struct unnamed::B\n",
    ] {
        assert_eq!(added(old, &format!("{old}{line}")).0, line);
    }
    // A shorter path becomes the type's name in the list. Only that path is new, not the type or its members.
    let moved = format!("{}use taskd::m::A  taskd::A", old.replace("m::A", "A"));
    assert_eq!(added(old, &moved), ("struct taskd::A  {..}\n".to_owned(), Vec::new()));
}

#[test]
fn additions_must_equal_the_accepted_list() {
    let [accepted, actual] =
        ["fn taskd::f  fn()\nfn taskd::g  fn()", "fn taskd::f  fn(u8)\nfn taskd::g  fn()\nmod taskd::m"]
            .map(|text| Face::parse(text).unwrap());
    assert!(additions::diff(&actual, &actual).is_empty());
    assert_eq!(
        additions::diff(&accepted, &actual),
        ["- fn taskd::f  fn()", "+ fn taskd::f  fn(u8)", "+ mod taskd::m"]
    );
}

#[test]
fn new_types_must_be_able_to_grow() {
    let rows = [
        ("enum taskd::T", true),
        ("enum taskd::T  <T0>", true),
        ("enum taskd::T  <T0> grows", false),
        ("struct taskd::T  {}", true),
        ("struct taskd::T  {..}", true),
        ("struct taskd::T  public", true),
        ("struct taskd::T  unit", true),
        ("struct taskd::T  (u8)", true),
        ("struct taskd::T", false),
        ("enum unnamed::T", false),
    ];
    for (new, is_rejected) in rows {
        assert_eq!(!added("", new).1.is_empty(), is_rejected, "{new}");
        assert!(added(new, new).1.is_empty(), "released: {new}");
    }
    // Programs can match a released type only once it has a public path.
    let unnamed = "fn taskd::f  fn() -> unnamed::T\nenum unnamed::T";
    assert_eq!(added(unnamed, &unnamed.replace("unnamed", "taskd")).1, ["taskd::T"]);
}

/// Below `taskd`, as `proto` is.
const INNER: &str = r#"
    pub mod deep {
        #[derive(Clone, Debug)]
        pub struct Filter { pub limit: Option<u32> }
        pub fn page(filter: &Filter) -> Page<'_, u8> { todo!() }
        pub struct Page<'a, T>(&'a T);
        impl<'a, T: Copy> Page<'a, T> { pub fn first(&self) -> Option<T> { None } }
        impl Page<'_, u8> { pub fn bytes(self) -> Vec<u8> { todo!() } }
    }
    mod private {
        pub struct Hidden;
        impl Hidden { pub fn ask(&self) {} pub fn new() -> Self { Self } }
        pub struct OutOfReach;
        impl OutOfReach { pub fn ask(&self) {} }
        #[non_exhaustive]
        pub enum Kind { A, B { size: u8 } }
    }
    pub use private::Kind;
    #[doc(hidden)]
    pub fn hidden() -> private::Hidden { private::Hidden }
    pub fn never(_: private::OutOfReach) {}
    pub type Shared<T> = std::sync::Arc<T>;
    pub trait Sealed {}
"#;

const OUTER: &str = r#"
    #[doc(hidden)]
    pub use inner;
    pub use inner::deep::Filter;
    pub use work::*;
    mod work {
        use inner::Shared;
        pub const LIMIT: u32 = 1;
        #[derive(Default)]
        pub struct Options { pub name: String }
        pub struct Started { pub shared: Shared<u8>, count: u8 }
        pub trait Task: Send {
            type Output;
            fn run(&self, options: Options) -> Self::Output;
            fn name(&self) -> String { String::new() }
        }
        pub async fn start<T: Task + ?Sized>(task: Box<T>, by: impl Fn(&Started)) -> Result<Started, String> { todo!() }
        pub(crate) fn not_public() {}
    }
    pub type Name = work::Options;
"#;

const FACE: &str = "\
mod taskd
struct taskd::Filter  {}
impl taskd::Filter  Clone; Debug; RefUnwindSafe; Send; Sync; Unpin; UnwindSafe
field taskd::Filter::limit  Option<u32>
const taskd::LIMIT  u32
type taskd::Name  taskd::Options
struct taskd::Options  public
impl taskd::Options  Default; RefUnwindSafe; Send; Sync; Unpin; UnwindSafe
field taskd::Options::name  String
struct taskd::Started
impl taskd::Started  RefUnwindSafe; Send; Sync; Unpin; UnwindSafe
field taskd::Started::shared  Arc<u8>
trait taskd::Task  dyn : Send
required taskd::Task::Output  type
provided taskd::Task::name  fn(&self) -> String
required taskd::Task::run  fn(&self, taskd::Options) -> <Self as taskd::Task>::Output
mod taskd::inner
enum taskd::inner::Kind  grows
impl taskd::inner::Kind  RefUnwindSafe; Send; Sync; Unpin; UnwindSafe
variant taskd::inner::Kind::A
variant taskd::inner::Kind::B  public
field taskd::inner::Kind::B::size  u8
trait taskd::inner::Sealed  dyn
type taskd::inner::Shared  <T0> Arc<T0>
mod taskd::inner::deep
use taskd::inner::deep::Filter  taskd::Filter
struct taskd::inner::deep::Page  <'0, T0>
fn taskd::inner::deep::Page::first  fn(&self) -> Option<T0>  where T0: Copy
impl taskd::inner::deep::Page<T0> as RefUnwindSafe  where T0: RefUnwindSafe
impl taskd::inner::deep::Page<T0> as Send  where T0: Sync
impl taskd::inner::deep::Page<T0> as Sync  where T0: Sync
impl taskd::inner::deep::Page<T0>  Unpin
impl taskd::inner::deep::Page<T0> as UnwindSafe  where T0: RefUnwindSafe
fn taskd::inner::deep::Page<u8>::bytes  fn(self) -> Vec<u8>
fn taskd::inner::deep::page  fn(&taskd::Filter) -> taskd::inner::deep::Page<u8>
fn taskd::inner::hidden  fn() -> unnamed::Hidden
fn taskd::inner::never  fn(unnamed::OutOfReach)
fn taskd::start  async fn(Box<T0>, impl Fn(&taskd::Started)) -> Result<taskd::Started, String>  where T0: ?Sized; T0: taskd::Task
struct unnamed::Hidden  unit
impl unnamed::Hidden  RefUnwindSafe; Send; Sync; Unpin; UnwindSafe
fn unnamed::Hidden::ask  fn(&self)
";

#[test]
fn a_face_reaches_across_crates() {
    let folder = tempfile::tempdir().unwrap();
    let crates = [("inner", INNER), (ROOT, OUTER)].map(|(name, text)| {
        let source = folder.path().join(format!("{name}.rs"));
        std::fs::write(&source, text).unwrap();
        let tool = |program: &str, args: &[&str]| {
            let status = Command::new(program)
                .current_dir(folder.path())
                .args(["--edition=2024", "--crate-type=lib", "--cap-lints=allow", "-L."])
                .args(["--extern=inner", "--crate-name", name])
                .args(args)
                .arg(&source)
                .env("RUSTC_BOOTSTRAP", "1")
                .status();
            assert!(status.unwrap().success(), "{program} of {name}");
        };
        tool("rustc", &["--emit=metadata"]);
        tool("rustdoc", &rustdoc::JSON);
        let described = rustdoc::read(Path::new(&folder.path().join(format!("doc/{name}.json"))));
        (name.to_owned(), described.unwrap())
    });
    let mut documents = Documents::default();
    documents.add(crates.into());
    let face = list::list(&documents, documents.root(ROOT).unwrap(), ROOT);
    assert_eq!(face.to_string(), FACE);
    assert_eq!(Face::parse(FACE).unwrap(), face);
}
