"""The branches of MySQL and MariaDB."""
