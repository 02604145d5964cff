"""The built-in environment builders."""
