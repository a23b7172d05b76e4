"""Tests which binaries a filter builds."""

import tempfile
import unittest
from pathlib import Path

import build

FILES = {
    "broker/main.rs": 'mod store;\nmod contract;\nconst TEXT: &str = "mod in_a_string;";\n',
    "broker/store/mod.rs": "mod faults;\n",
    "broker/store/faults.rs": "#[test]\n/// Calls fn other.\n#[ignore]\nfn a_full_disk_is_reported() {}\n",
    "broker/contract.rs": "mast_tests::suite!(one_server);\n",
    "harness/lib.rs": "macro_rules! suite {\n    ($name:ident) => { mod $name { #[test] fn commits() {} } };\n}\n",
    "store/lib.rs": 'pub mod journal;\n#[path = "other.rs"]\n#[cfg(test)]\nmod renamed;\n',
    "store/journal.rs": "mod faults;\nfn a_full_disk() {}\nmod tests {\n#[tokio::test]\nasync fn replays() {}\n}\n",
    "store/journal/faults.rs": "#[test] fn a_torn_write_is_reported() {}\n",
    "store/other.rs": "#[test]\nfn moved() {}\n",
    "planted/main.rs": "#[test]\nfn finds_bugs() {}\n",
}


class Filters(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, text in FILES.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)

    def steps(self, *filters: str) -> list[build.Step]:
        targets = [
            build.Target("broker", "test", self.root / "broker/main.rs"),
            build.Target("mast_tests", "lib", self.root / "harness/lib.rs"),
            build.Target("mast_store", "lib", self.root / "store/lib.rs"),
            build.Target("planted", "bin", self.root / "planted/main.rs"),
        ]
        return build.steps_for(list(filters), targets, ["product::a_script::on_a_node"])

    def binaries(self, *filters: str) -> set[str]:
        steps = self.steps(*filters)
        self.assertNotEqual(steps, build.EVERYTHING)
        return {name for step in steps for name in step.binaries or ()}

    def test_every_part_of_a_name_builds_its_binary(self) -> None:
        for binary, name in (
            ("broker", "broker::store::faults::a_full_disk_is_reported"),
            ("broker", "oldest_nats::broker::contract::one_server::commits"),
            ("mast_store", "mast_store::journal::tests::replays"),
            ("mast_store", "mast_store::renamed::moved"),
        ):
            for start in range(len(name)):
                for end in range(start + 1, len(name) + 1):
                    steps = self.steps(name[start:end])
                    is_built = any(step.binaries is None or binary in step.binaries for step in steps)
                    self.assertTrue(is_built, name[start:end])

    def test_modules_must_follow_each_other(self) -> None:
        self.assertEqual(self.binaries("store::faults::"), {"broker"})
        self.assertEqual(self.binaries("faults::"), {"broker", "mast_store"})

    def test_only_test_functions_count(self) -> None:
        self.assertEqual(self.binaries("a_full_disk"), {"broker"})

    def test_a_macro_declares_tests_in_its_caller(self) -> None:
        self.assertEqual(self.binaries("one_server::commits"), {"broker"})

    def test_filters_add_up(self) -> None:
        self.assertEqual(self.binaries("a_full_disk", "replays"), {"broker", "mast_store"})

    def test_a_unit_test_does_not_build_mast(self) -> None:
        self.assertEqual([step.arguments for step in self.steps("replays")], [["test", "--no-run", "--lib"]])

    def test_a_script_builds_mast_with_the_features_of_the_tests(self) -> None:
        arguments = [step.arguments for step in self.steps("product::")]
        self.assertEqual(arguments, [["build", "--bin=mast", "--test=shell"]])

    def test_a_filter_without_a_match_builds_everything(self) -> None:
        self.assertEqual(self.steps("replays", "unknown"), build.EVERYTHING)

    def test_another_kind_of_target_builds_everything(self) -> None:
        self.assertEqual(self.steps("finds_bugs"), build.EVERYTHING)

    def test_a_binary_with_unknown_sources_is_always_built(self) -> None:
        for text in ("mod missing;\n", 'include!("generated.rs");\n'):
            (self.root / "store/other.rs").write_text(text)
            self.assertEqual(self.binaries("a_full_disk"), {"broker", "mast_store"})
