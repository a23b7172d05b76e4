"""Records the crates in toy/, changes them, and checks that only breaking changes are rejected."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from generator.compiler import API_CRATE, Compiler, check, document
from generator.generate import generate
from generator.output import Output
from generator.rustdoc import Workspace

MANIFEST = 'package = {{ name = "{0}", edition = "2024" }}\nlib.path = "{0}.rs"\n'

# Each change replaces the first text with the second.
BREAKS = {
    "removed re-export": ("pub use inner::Point as Position;", ""),
    "re-export of another type": ("Point as Position", "Options as Position"),
    "removed macro": ("pub use inner::twice;", ""),
    "new field": ("pub x: i32,", "pub x: i32, pub y: i32,"),
    "new private field": ("pub x: i32,", "pub x: i32, y: i32,"),
    "field of a type that coerces": ("&'static str", "&'static String"),
    "new variant": ("Empty,", "Empty, Square,"),
    "new field in a variant": ("radius: u8", "radius: u8, filled: bool"),
    "changed constant": ("LIMIT: u16", "LIMIT: u32"),
    "changed alias": ("Id = u64", "Id = u32"),
    "changed default parameter": ("T = u8", "T = u16"),
    "longer borrow": ("(&self, _name: &str)", "<'a>(&'a self, _name: &'a str)"),
    "lost const": ("const fn", "fn"),
    "stricter bound": ("T: Default", "T: Default + Copy"),
    "weaker impl Trait": ("ExactSizeIterator", "Iterator"),
    "lost Clone": ("#[derive(Clone)]", ""),
    "lost Send": ("sync::Arc<u8>", "sync::MutexGuard<'static, u8>"),
    "lost Unpin of a generic type": ("[T], ()", "[T], std::marker::PhantomPinned"),
    "lost Send of a future": ("Box::new", "std::rc::Rc::new"),
    "new required method": ("fn flush", "fn close(&self); fn flush"),
    "new supertrait": ("Sink: Send", "Sink: Send + Sync"),
    "lost supertrait": ("Sink: Send", "Sink"),
    "lost dyn compatibility": ("fn flush", "fn map<T>(&self) {} fn flush"),
    "renamed field beside a hidden one": ("pub total", "pub sum"),
    "removed variant beside a hidden one": ("Read,", ""),
}
# These break only a release whose hidden items are stable.
HIDDEN_BREAKS = {
    "changed signature of a hidden function": ("_count: u32", "_count: u64"),
    "lost Sync of a hidden type": ("Vec<u8>", "std::cell::Cell<u8>"),
    "renamed function in a hidden module": ("fn tune", "fn adjust"),
    "renamed method in a hidden module": ("fn start", "fn run"),
    "renamed hidden re-export": ("as Figure", "as Form"),
    "narrowed hidden glob": ("Shape::*", "Shape::Empty"),
    "renamed hidden field": ("pub detail", "pub part"),
    "renamed hidden variant": ("Inspect,", "Examine,"),
    "renamed hidden method": ("fn reset", "fn clear"),
    "renamed method of a hidden impl": ("fn merge", "fn join"),
    "renamed hidden trait method": ("fn dump", "fn print"),
}
COMPATIBLE = {
    "new field in a non-exhaustive struct": ("pub name:", "pub size: u8, pub name:"),
    "new provided method": ("fn flush", "fn close(&self) {} fn flush"),
    "renamed type with a re-export": ("pub struct Handle", "pub use Link as Handle; pub struct Link"),
}


class ToyRelease(unittest.TestCase):
    def setUp(self) -> None:
        source = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (source / "inner").mkdir()
        shutil.copy(API_CRATE / "toy/facade.rs", source)
        shutil.copy(API_CRATE / "toy/inner.rs", source / "inner")
        dependency = 'dependencies.inner.path = "inner"\n[workspace]\n'
        (source / "Cargo.toml").write_text(MANIFEST.format("facade") + dependency)
        (source / "inner/Cargo.toml").write_text(MANIFEST.format("inner"))
        subprocess.run(["cargo", "generate-lockfile", "--quiet", "--offline"], cwd=source, check=True)
        self.target = source / "target"
        libraries, packages = check(source, self.target, "facade")
        self.files = document(source, self.target, packages)
        self.compiler = Compiler(self.target, {"facade": libraries["facade"]})

    def record(self, earlier: list[str], *, hidden_is_stable: bool) -> Output:
        workspace = Workspace(self.files, hidden_is_stable=hidden_is_stable)
        return generate(workspace, ["facade"], self.compiler, earlier)

    def rejected_after(self, lines: list[str], old: str, new: str) -> dict[str, str]:
        sources = {name: (API_CRATE / f"toy/{name}.rs").read_text() for name in ("inner", "facade")}
        self.assertEqual("".join(sources.values()).count(old), 1)
        directory = self.target / "debug/build/changed/toy/out"
        directory.mkdir(parents=True, exist_ok=True)
        for name, text in sources.items():
            command = ["rustc", "-", f"--crate-name={name}", "--crate-type=lib", "--edition=2024"]
            command += ["--emit=metadata", "--cap-lints=allow", "--extern=inner=libinner.rmeta"]
            subprocess.run(command, input=text.replace(old, new), text=True, cwd=directory, check=True)
        return Compiler(self.target, {"facade": directory / "libfacade.rmeta"}).rejected(lines)

    def test_only_breaking_changes_are_rejected(self) -> None:
        lines = self.record([], hidden_is_stable=False).lines
        for name, (old, new) in (BREAKS | HIDDEN_BREAKS | COMPATIBLE).items():
            with self.subTest(name):
                rejected = self.rejected_after(lines, old, new)
                self.assertEqual(bool(rejected), name in BREAKS, rejected)

    def test_changes_to_stable_hidden_items_are_rejected(self) -> None:
        lines = self.record([], hidden_is_stable=True).lines
        for name, (old, new) in HIDDEN_BREAKS.items():
            with self.subTest(name):
                self.assertTrue(self.rejected_after(lines, old, new))

    def test_a_released_hidden_module_gains_methods_of_its_types_but_no_items(self) -> None:
        everything = self.record([], hidden_is_stable=True).lines
        earlier = [line for line in everything if "::start" not in line and "::tune" not in line]
        lines = earlier + self.record(earlier, hidden_is_stable=False).lines
        self.assertTrue(self.rejected_after(lines, "fn start", "fn run"))
        self.assertFalse(self.rejected_after(lines, "fn tune", "fn adjust"))

    def test_an_unchanged_release_adds_no_lines_and_reports_its_gaps(self) -> None:
        earlier = self.record([], hidden_is_stable=False).lines
        output = self.record(earlier, hidden_is_stable=False)
        self.assertEqual(output.lines, [])
        expected = {
            "contents of a macro": {"facade::twice", "facade::all::twice"},
            "members of a type without a public path": {"inner::private::Token"},
        }
        self.assertEqual(dict(output.gaps), expected)


if __name__ == "__main__":
    unittest.main()
