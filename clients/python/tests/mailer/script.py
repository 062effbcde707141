raise SystemExit("a payload must not be able to import this module")
