// Package answerheader lets the library read the header of an answer, which the client's methods do not return.
package answerheader

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

type key struct{}

// Into returns a context whose call stores the header of its last try.
func Into(ctx context.Context, header *metadata.MD) context.Context {
	return context.WithValue(ctx, key{}, header)
}

// Option does what [Into] has asked for, or nothing.
func Option(ctx context.Context) grpc.CallOption {
	if header, ok := ctx.Value(key{}).(*metadata.MD); ok {
		return grpc.Header(header)
	}
	return grpc.EmptyCallOption{}
}
