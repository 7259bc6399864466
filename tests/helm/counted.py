"""Runs unit tests, and prints how many passed."""

import os
import sys
import unittest

from chart import ROOT


def main(arguments, module="__main__"):
    """Passes `arguments` to unittest. Without a module, they name the tests by their modules."""
    os.chdir(ROOT)
    result = unittest.main(module, argv=[sys.argv[0], *arguments], exit=False).result
    failed = len({getattr(test, "test_case", test).id() for test, _ in result.failures + result.errors})
    for test, reason in result.skipped:
        print(f"NOT RUN: {test.id()}: {reason}")
    passed = result.testsRun - failed - len(result.skipped)
    is_ok = passed > 0 and not failed
    print(f"test result: {'ok' if is_ok else 'FAILED'}. {passed} passed; {failed} failed", flush=True)
    sys.exit(not is_ok)
