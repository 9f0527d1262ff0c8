//! Sends one e-mail and one push for each completed transfer.
