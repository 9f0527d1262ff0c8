// Package covenantv1 has the messages and the gRPC stubs for transactions, sagas and events. They are generated from proto/covenant/v1.
//
// The package client makes these calls with safe retries.
package covenantv1
