package covenant

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// UnaryServerInterceptor is [Covenant.Middleware] for gRPC. If the handler returns no error, its work is prepared before the
// response. The handler must not call [grpc.SendHeader], because the receipt travels in the headers.
func (c *Covenant) UnaryServerInterceptor() grpc.UnaryServerInterceptor {
	return func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		headers := metadata.ValueFromIncomingContext(ctx, contextHeader)
		if len(headers) == 0 {
			return c.handleIn(ctx, nil, handler, request)
		}
		t, failure := c.join(ctx, headers)
		if failure != nil {
			code := codes.Unavailable
			if isCallersFault(failure) {
				code = codes.InvalidArgument
			}
			return nil, status.Error(code, c.refusal(ctx, failure))
		}
		defer t.cleanUp()
		response, err := c.handleIn(ctx, t.root, handler, request)
		if err != nil {
			if failure, _ = t.explain(err); failure == nil || !failure.isConflict() {
				return nil, err
			}
		} else if failure = t.setReceipt(ctx); failure == nil {
			return response, nil
		}
		code := codes.Internal
		if failure.isConflict() {
			code = codes.Aborted
		}
		return nil, status.Error(code, c.refusal(ctx, failure))
	}
}

// OptionalUnaryServerInterceptor is [Covenant.OptionalMiddleware] for gRPC.
func (c *Covenant) OptionalUnaryServerInterceptor() grpc.UnaryServerInterceptor {
	joining := c.UnaryServerInterceptor()
	return func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if len(metadata.ValueFromIncomingContext(ctx, contextHeader)) == 0 {
			return handler(ctx, request)
		}
		return joining(ctx, request, info, handler)
	}
}

func (c *Covenant) handleIn(ctx context.Context, s *scope, handler grpc.UnaryHandler, request any) (response any, err error) {
	err = enter(ctx, s, func(ctx context.Context) (err error) {
		response, err = handler(ctx, request)
		return err
	})
	return response, err
}

func (t *transaction) setReceipt(ctx context.Context) *Error {
	receipt, failure := t.receipt()
	if failure != nil {
		return failure
	}
	if err := grpc.SetHeader(ctx, metadata.Pairs(receiptHeader, receipt)); err != nil {
		return newError(ErrMisuse, "HEADERS_SENT", "the receipt cannot be sent (%v); use SetHeader instead of SendHeader in the handler", err)
	}
	t.isHandedOver = true
	return nil
}

// ClientInterceptor is [Transport] for gRPC. Give its method Unary to [grpc.WithUnaryInterceptor].
// A call's work joins the transaction if its status is OK. Streams do not take part in transactions.
type ClientInterceptor struct {
	// AllowOutside is as in [Transport].
	AllowOutside bool
}

// Unary is a [grpc.UnaryClientInterceptor].
func (i ClientInterceptor) Unary(ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	s, failure := scopeOfCall(ctx, i.AllowOutside)
	if s == nil && failure == nil {
		return invoke(ctx, method, request, response, conn, opts...)
	}
	var c *call
	if failure == nil {
		c, failure = s.openCall(method)
	}
	if failure != nil {
		return failure
	}
	t := s.transaction
	sent, ok := metadata.FromOutgoingContext(ctx)
	if !ok {
		sent = metadata.MD{}
	}
	sent.Set(contextHeader, t.writeContext(c.child))
	ctx, cancel := context.WithDeadline(metadata.NewOutgoingContext(ctx, sent), *t.until.Load())
	defer cancel()
	var received metadata.MD
	if err := invoke(ctx, method, request, response, conn, append([]grpc.CallOption{grpc.Header(&received)}, opts...)...); err != nil {
		c.drop(received.Get(receiptHeader), nil)
		return err
	}
	return c.accept(received.Get(receiptHeader)).orNil()
}
