"""Runs the unit tests of a file, or those that are named after PROGRAM, and prints how many passed."""
import os
import sys
import unittest

from chart import ROOT


def main() -> None:
    os.chdir(ROOT)
    program = unittest.main(argv=[sys.argv[0], *sys.argv[2:]], exit=False)
    wrong = len({getattr(test, "test_case", test).id() for test, _ in program.result.failures + program.result.errors})
    print(f"test result: {'FAILED' if wrong else 'ok'}. {program.result.testsRun - wrong} passed; {wrong} failed", flush=True)
    sys.exit(bool(wrong))
