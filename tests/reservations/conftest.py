def pytest_addoption(parser):
    parser.addoption("--same-holder", action="store_true", help="the callers make a mistake that must fail the test")
