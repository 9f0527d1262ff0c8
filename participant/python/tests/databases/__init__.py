"""Tests against real servers, whose addresses are in the environment. tests/suites/libraries/own_tests.rs starts them."""
