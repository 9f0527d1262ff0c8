package covenant

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"
)

const (
	// maxTrailingSpace and trailingSpaceWait bound how much Close reads, and for how long, to see that only white space was left.
	maxTrailingSpace  = 512
	trailingSpaceWait = time.Second
)

// A Transport makes each request a call to a service that works in the transaction of the request's context.
//
// The service's work joins the transaction when its response has a status of 2xx and its body has been read to the end.
// After any other response, or an error, that work is left out; the transaction can go on, and may repeat the call.
// A call follows no redirect. Use another client for servers that do not take part.
type Transport struct {
	// Base defaults to [http.DefaultTransport].
	Base http.RoundTripper
	// A request without a transaction fails with [ErrMisuse], because its context was probably forgotten, unless that came from
	// [Outside]. AllowOutside sends it untouched, so that it takes effect by itself, except in a block's own goroutine.
	AllowOutside bool
}

// RoundTrip implements [http.RoundTripper].
func (tr *Transport) RoundTrip(request *http.Request) (*http.Response, error) {
	base := cmp.Or(tr.Base, http.DefaultTransport)
	s, failure := scopeOfCall(request.Context(), tr.AllowOutside)
	if s == nil && failure == nil {
		return base.RoundTrip(request)
	}
	if failure == nil && request.Response != nil {
		failure = newError(ErrMisuse, "REDIRECTED", "a call in a transaction follows no redirect; call the final URL").of(s.transaction.id)
	}
	var c *call
	if failure == nil {
		c, failure = s.openCall(request.URL.Hostname() + request.URL.Path)
	}
	if failure != nil {
		if request.Body != nil {
			_ = request.Body.Close() // The failure matters more.
		}
		return nil, failure
	}
	t := s.transaction
	ctx, cancel := context.WithDeadline(request.Context(), *t.until.Load())
	sent := request.Clone(ctx)
	if sent.Header == nil {
		sent.Header = http.Header{}
	}
	sent.Header.Set(contextHeader, t.writeContext(c.child))
	response, err := base.RoundTrip(sent)
	if err != nil {
		cancel()
		c.drop(nil, nil)
		return nil, err
	}
	return watch(response, c, cancel, request.Method == http.MethodHead)
}

func watch(response *http.Response, c *call, cancel context.CancelFunc, isHead bool) (*http.Response, error) {
	body := &callBody{inner: response.Body, call: c, receipts: response.Header.Values(receiptHeader), cancel: cancel}
	// A handler that passes this response on must not pass the receipt on.
	response.Header.Del(receiptHeader)
	response.Body = body
	if response.StatusCode/100 != 2 {
		body.hasEnded = true
		c.drop(body.receipts, nil)
	} else if isHead || response.ContentLength == 0 {
		// Nobody reads a body that is known to be empty.
		if err := body.end(io.EOF); err != io.EOF {
			_ = body.Close() // The failure matters more.
			return nil, err
		}
	}
	return response, nil
}

// A callBody is the body of a service's response. Its call is accepted if it is read to its end, and otherwise dropped.
type callBody struct {
	inner    io.ReadCloser
	call     *call
	receipts []string
	cancel   context.CancelFunc

	mu                sync.Mutex
	wasRead, hasEnded bool
	// unreported is an error that came together with bytes, and waits for the next Read.
	unreported error
}

func (b *callBody) Read(buffer []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	count, err := 0, b.unreported
	if err == nil {
		count, err = b.inner.Read(buffer)
	}
	if b.wasRead = b.wasRead || count > 0; err == nil || b.hasEnded {
		return count, err
	}
	if count > 0 && err != io.EOF {
		// A decoder that has its value would ignore the error, and the application would count on a call that was dropped.
		b.unreported = err
		return count, nil
	}
	return count, b.end(err)
}

// end accepts the call after io.EOF, and drops it after any other error. It returns the error for the reader.
func (b *callBody) end(err error) error {
	if b.hasEnded = true; err != io.EOF {
		b.call.drop(b.receipts, nil)
	} else if failure := b.call.accept(b.receipts); failure != nil {
		return failure
	}
	return err
}

func (b *callBody) Close() error {
	defer b.cancel()
	if !b.mu.TryLock() {
		// Another goroutine is reading. It gets an error now, and drops the call.
		b.cancel()
		b.mu.Lock()
	}
	defer b.mu.Unlock()
	var failure error
	if !b.hasEnded {
		failure = b.endEarly()
	}
	return errors.Join(failure, b.inner.Close())
}

// endEarly ends the call of a successful response that is closed before its reader has seen the end.
func (b *callBody) endEarly() error {
	b.hasEnded = true
	if b.wasRead && b.unreported == nil {
		// json.Decoder stops after its value, so a rest of white space counts as read.
		defer time.AfterFunc(trailingSpaceWait, b.cancel).Stop()
		rest, err := io.ReadAll(io.LimitReader(b.inner, maxTrailingSpace))
		if err == nil && len(rest) < maxTrailingSpace && len(bytes.TrimSpace(rest)) == 0 {
			return b.call.accept(b.receipts).orNil()
		}
	}
	// The application has seen a success and no error, so it probably counts on the service's work.
	failure := newError(ErrAborted, "RESPONSE_UNREAD", "the body of a service's successful response was not read to its end, so its work is missing; read all of it before you close it")
	b.call.drop(b.receipts, failure)
	return failure.of(b.call.scope.transaction.id)
}
