"""The command line: thin functions over the packages below. Every command has --help."""

from quorate.cli.app import app, main
