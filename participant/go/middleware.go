package covenant

import (
	"bufio"
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"strings"
	"time"
)

// Middleware runs each request that has the header covenant-context inside its caller's transaction. The handler finds the
// transaction in the request's context. Other requests pass, but their statements on the handles fail unless they are in a
// [Covenant.Run], because a proxy may have dropped the header.
//
// A status of 2xx prepares the work before the first byte of the response. Any other status, or a panic, rolls it back.
// Whoever can reach the handler can make it hold locks for a minute, so put this inside your authentication.
func (c *Covenant) Middleware(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		headers := r.Header.Values(contextHeader)
		if len(headers) == 0 {
			serveIn(nil, next, w, r)
			return
		}
		t, err := c.join(r.Context(), headers)
		if err != nil {
			status := http.StatusServiceUnavailable
			if isCallersFault(err) {
				status = http.StatusBadRequest
			}
			http.Error(w, c.refusal(r.Context(), err), status)
			return
		}
		writer := &preparingWriter{ResponseWriter: w, transaction: t, outerHeader: w.Header().Clone()}
		hasReturned := false
		defer func() {
			if !writer.hasBegun {
				t.cleanUp()
			} else if !hasReturned && t.isHandedOver {
				// Middleware that recovers from the panic would end the response as if it were whole.
				writer.breakOff()
			}
		}()
		serveIn(t.root, next, writer, r)
		hasReturned = true
		if writer.begin(); writer.mustAbort {
			panic(http.ErrAbortHandler)
		}
	})
}

// OptionalMiddleware is [Covenant.Middleware] for handlers that also serve callers without a transaction.
// The statements of such a request take effect by themselves.
func (c *Covenant) OptionalMiddleware(next http.Handler) http.Handler {
	joining := c.Middleware(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if len(r.Header.Values(contextHeader)) == 0 {
			next.ServeHTTP(w, r)
		} else {
			joining.ServeHTTP(w, r)
		}
	})
}

func serveIn(s *scope, handler http.Handler, w http.ResponseWriter, r *http.Request) {
	// A handler has no error.
	_ = enter(r.Context(), s, func(ctx context.Context) error {
		handler.ServeHTTP(w, r.WithContext(ctx))
		return nil
	})
}

// A preparingWriter ends the transaction's part before the first byte of the response.
type preparingWriter struct {
	http.ResponseWriter
	transaction *transaction
	// outerHeader is what other middleware had set. It is kept if the handler's response is replaced.
	outerHeader http.Header
	// hasBegun says that the handler has given its final status, which ends the transaction's part.
	hasBegun bool
	failure  *Error
	// mustAbort says that breakOff has failed, so that only a panic can still break the response off.
	mustAbort bool
}

// breakOff makes further writes fail, so that the caller leaves the work out unless it has the whole response already.
func (w *preparingWriter) breakOff() {
	w.mustAbort = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Unix(1, 0)) != nil
}

// refuseInnerReceipt fails the part if something behind the middleware has joined the same call. Otherwise this part's receipt
// would replace the inner one, and the caller would commit without the inner work.
func (w *preparingWriter) refuseInnerReceipt() {
	t, inner := w.transaction, w.Header().Values(receiptHeader)
	if len(inner) == 0 {
		return
	}
	w.Header().Del(receiptHeader)
	t.releaseReceipt(readReceipt(strings.Join(inner, ","), t.child))
	_ = t.fail(newError(ErrMisuse, "JOINED_TWICE", "the response has a receipt already; apply the middleware once, and give a reverse proxy behind it Covenant's Transport"))
}

func (w *preparingWriter) begin() {
	if !w.hasBegun {
		w.WriteHeader(http.StatusOK)
	}
}

func (w *preparingWriter) WriteHeader(status int) {
	if w.failure != nil {
		return
	}
	if w.hasBegun && w.transaction.isHandedOver && status >= http.StatusBadRequest {
		// net/http would ignore this status, and the caller would commit the part that was done before the failure.
		w.failure = newError(ErrMisuse, "ENDED", "the handler gave the status %d after a successful one, so its response is broken off; finish the work before you write", status).of(w.transaction.id)
		w.transaction.covenant.refusal(w.transaction.ctx, w.failure)
		w.breakOff()
		return
	}
	if w.hasBegun || status < http.StatusOK && status != http.StatusSwitchingProtocols {
		w.ResponseWriter.WriteHeader(status)
		return
	}
	w.hasBegun = true
	t, header := w.transaction, w.Header()
	w.refuseInnerReceipt()
	if status/100 == 2 {
		var receipt string
		if receipt, w.failure = t.receipt(); w.failure == nil {
			t.isHandedOver = true
			header.Set(receiptHeader, receipt)
		}
	}
	t.cleanUp()
	if w.failure == nil {
		w.ResponseWriter.WriteHeader(status)
		return
	}
	clear(header)
	maps.Copy(header, w.outerHeader)
	if status = http.StatusInternalServerError; w.failure.isConflict() {
		status = http.StatusConflict
	}
	w.failure = w.failure.of(t.id)
	http.Error(w.ResponseWriter, t.covenant.refusal(t.ctx, w.failure), status)
}

func (w *preparingWriter) Write(body []byte) (int, error) {
	if w.begin(); w.failure != nil {
		return 0, w.failure
	}
	return w.ResponseWriter.Write(body)
}

func (w *preparingWriter) FlushError() error {
	w.begin()
	return http.NewResponseController(w.ResponseWriter).Flush()
}

func (w *preparingWriter) Flush() {
	_ = w.FlushError() // http.Flusher has no way to report it.
}

func (w *preparingWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return nil, nil, fmt.Errorf("covenant: a request in a transaction must be answered with a receipt: %w", http.ErrNotSupported)
}

// Unwrap lets [http.ResponseController] set deadlines.
func (w *preparingWriter) Unwrap() http.ResponseWriter {
	return w.ResponseWriter
}
