"""Dispatching: decides which ready tasks start now, and on which workers."""
