"""Tests which checks a change selects."""

import subprocess
import tempfile
import unittest
from pathlib import Path

import changes


def runs(path: str, job: str) -> bool:
    return not changes.checks_of_job(job).isdisjoint(changes.checks_for_path(path))


class Selection(unittest.TestCase):
    def test_shared_and_unknown_paths_select_everything(self) -> None:
        for path in (
            "core/src/lib.rs",
            "Cargo.lock",
            "shell/connector/Cargo.toml",
            "shell/connectors/lib.rs",
            "docs/examples/cluster/edge.toml",
            "README.md.in",
            "unknown",
        ):
            self.assertEqual(changes.checks_for_path(path), changes.EVERYTHING, path)

    def test_a_page_selects_generated_pages_and_guides(self) -> None:
        self.assertTrue(runs("docs/limits.md", "mast_config::tests::a_test"))
        self.assertTrue(runs("docs/limits.md", "guides::backup"))
        self.assertFalse(runs("docs/limits.md", "broker::cluster::drain::a_test"))

    def test_the_console_selects_its_lints_and_browser_tests(self) -> None:
        self.assertIn("console_lints", changes.checks_for_path("shell/console/src/App.tsx"))
        self.assertTrue(runs("shell/console/src/App.tsx", "browser_tests::main_pages"))
        self.assertFalse(runs("shell/console/src/App.tsx", "compile::clippy"))

    def test_a_connector_selects_clippy_quick_tests_connector_tests_and_product_scripts(self) -> None:
        path = "shell/connector/src/lib.rs"
        for job in ("compile::clippy", "mast_net::a_test", "broker::connectors::a_test", "product::a_script"):
            self.assertTrue(runs(path, job), job)
        for job in ("guides::backup", "product_seeds::node::0", "scripts::packages", "two_edges::broker::mqtt::a_test"):
            self.assertFalse(runs(path, job), job)

    def test_a_job_without_a_check_runs_with_everything(self) -> None:
        self.assertTrue(runs("core/src/lib.rs", "broker::a_new_module::a_test"))

    def test_rules_name_existing_checks_and_paths(self) -> None:
        for prefix, checks in changes.RULES.items():
            self.assertLessEqual(set(checks), set(changes.EVERYTHING))
            self.assertTrue((changes.ROOT / prefix).exists(), prefix)

    def test_ci_run_knows_each_lint(self) -> None:
        script = (changes.ROOT / ".ci/run").read_text()
        self.assertIn(f"lints={','.join(changes.LINTS)}\n", script)


class ChangedPaths(unittest.TestCase):
    def test_committed_renamed_uncommitted_and_untracked_files_count(self) -> None:
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))

        def git(*arguments: str) -> None:
            settings = ["-c", "user.name=test", "-c", "user.email=test@mast.invalid", "-c", "commit.gpgsign=false"]
            subprocess.run(["git", *settings, *arguments], cwd=root, check=True, capture_output=True)

        git("init")
        for name in ("unchanged", "old", "edited"):
            (root / name).write_text(name)
        (root / ".gitignore").write_text("ignored\n")
        git("add", ".")
        git("commit", "--message=first")
        git("mv", "old", "new")
        git("commit", "--message=second")
        for name in ("edited", "not tracked", "ignored"):
            (root / name).write_text("changed")
        self.assertEqual(changes.changed_paths("HEAD~", root), ["edited", "new", "not tracked", "old"])
