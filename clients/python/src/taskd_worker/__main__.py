import sys

from ._worker.cli import main

if __name__ == "__main__":
    sys.exit(main())
