"""The program that prepares the test model for llama.cpp, and its pinned dependencies."""
