"""Applies what administrators have configured: targets, scheduling policies and quotas."""
