package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	covenant "covenant.example/covenant.git/participant/go"
	"covenant.example/covenant.git/participant/go/covenantv1"
)

const maxWait = time.Minute

var (
	services = &http.Client{Transport: &covenant.Transport{}}
	plain    = &http.Client{Timeout: maxWait}
)

type step struct {
	SQL       *string         `json:"sql"`
	Session   *string         `json:"session"`
	Call      *string         `json:"call"`
	Emit      *string         `json:"emit"`
	Operation *[]byte         `json:"operation"`
	Wait      *string         `json:"wait"`
	Nested    *string         `json:"nested"`
	Parallel  *[]step         `json:"parallel"`
	Fail      bool            `json:"fail"`
	On        string          `json:"on"`
	Data      string          `json:"data"`
	Steps     json.RawMessage `json:"steps"`
	Read      string          `json:"read"`
	Pad       int             `json:"pad"`
	Swallow   bool            `json:"swallow"`
}

func (s service) perform(ctx context.Context, steps []step) error {
	for _, one := range steps {
		if err := s.performOne(ctx, one); err != nil && !one.Swallow {
			return err
		}
	}
	return nil
}

func (s service) performOne(ctx context.Context, one step) error {
	switch {
	case one.SQL != nil:
		_, err := s.covenant.DB(one.On).ExecContext(ctx, *one.SQL)
		return err
	case one.Session != nil:
		return s.performInTx(ctx, one)
	case one.Call != nil:
		body, err := json.Marshal(map[string]any{"steps": one.Steps, "pad": one.Pad})
		if err != nil {
			return err
		}
		return send(ctx, services, http.MethodPost, *one.Call, body, one.Read)
	case one.Emit != nil:
		return covenant.EmitEvent(ctx, &covenantv1.Event{Type: *one.Emit, ContentType: "application/json", Data: []byte(one.Data)})
	case one.Operation != nil:
		return covenant.Operation(ctx, one.On, *one.Operation)
	case one.Wait != nil:
		return send(context.WithoutCancel(ctx), plain, http.MethodGet, *one.Wait, nil, "")
	case one.Nested != nil:
		return covenant.Nested(ctx, *one.Nested, func(ctx context.Context) error { return s.performInner(ctx, one) })
	case one.Parallel != nil:
		return s.performInParallel(ctx, one)
	case one.Fail:
		return errors.New("the application failed, as it was asked to")
	}
	return errors.New("a step needs one of sql, session, call, emit, operation, wait, nested, parallel and fail")
}

func (s service) performInner(ctx context.Context, outer step) error {
	var steps []step
	if outer.Steps != nil {
		if err := json.Unmarshal(outer.Steps, &steps); err != nil {
			return err
		}
	}
	return s.perform(ctx, steps)
}

func (s service) performInTx(ctx context.Context, outer step) error {
	var steps []step
	if err := json.Unmarshal(outer.Steps, &steps); err != nil {
		return err
	}
	tx, err := s.covenant.DB(*outer.Session).BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	for _, one := range steps {
		if _, err := tx.ExecContext(ctx, *one.SQL); err != nil {
			return errors.Join(err, tx.Rollback())
		}
	}
	return tx.Commit()
}

func (s service) performInParallel(ctx context.Context, outer step) error {
	var calls sync.WaitGroup
	errs := make([]error, len(*outer.Parallel))
	for i, call := range *outer.Parallel {
		calls.Go(func() { errs[i] = s.perform(ctx, []step{call}) })
	}
	err := s.performInner(ctx, outer)
	calls.Wait()
	return errors.Join(err, errors.Join(errs...))
}

func send(ctx context.Context, client *http.Client, method, url string, body []byte, read string) error {
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	if response.StatusCode/100 == 2 && (read == "part" || read == "nothing") {
		if read == "part" {
			_, err = bufio.NewReader(response.Body).ReadString('\n')
		}
		_ = response.Body.Close() // Few applications look at this error.
		return err
	}
	text, err := io.ReadAll(response.Body)
	if err := errors.Join(err, response.Body.Close()); err != nil {
		return err
	}
	if response.StatusCode/100 != 2 {
		return fmt.Errorf("%s answered %s: %s", url, response.Status, bytes.TrimSpace(text))
	}
	return nil
}
