def pytest_addoption(parser):
    parser.addoption("--short", action="store_true", help="use one setting for each script")
    parser.addoption("--rounds", type=int, default=1, help="repeat each comparison this number of times")
