// Package wire has the messages that only the library sends and reads. They are generated from proto/covenant/v1.
package wire
