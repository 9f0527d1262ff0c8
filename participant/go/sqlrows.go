package covenant

import (
	"cmp"
	"database/sql"
	"database/sql/driver"
	"io"
	"reflect"
)

// A runner makes the driver's calls for one statement. The methods of [statement] describe the contract.
type runner interface {
	run(call func() (isDone bool, err error)) error
	keepOpen(closeRows func() error)
	close() error
}

// unjoined is the runner of a statement outside every transaction, which needs no lock and reports its errors to nobody else.
type unjoined struct {
	closeRows func() error
	hasEnded  bool
	err       error
}

func (u *unjoined) run(call func() (isDone bool, err error)) error {
	if !u.hasEnded {
		u.hasEnded, u.err = call()
		if u.hasEnded = u.hasEnded || u.err != nil; u.hasEnded && u.closeRows != nil {
			u.err = cmp.Or(u.err, u.closeRows())
		}
	}
	return u.err
}

func (u *unjoined) keepOpen(closeRows func() error) { u.closeRows = closeRows }

func (u *unjoined) close() error {
	return u.run(func() (bool, error) { return true, nil })
}

type proxyRows struct {
	statement runner
	rows      *sql.Rows
	columns   []*sql.ColumnType
	targets   []any
	// isAtNextSet says that rows has moved on to a result set that the application has yet to ask for.
	isAtNextSet bool
}

func (r *proxyRows) Next(values []driver.Value) error {
	hasRow := false
	err := r.statement.run(func() (bool, error) {
		if r.isAtNextSet {
			return false, nil
		}
		if hasRow = r.rows.Next(); !hasRow {
			r.isAtNextSet = r.rows.Err() == nil && r.rows.NextResultSet()
			return !r.isAtNextSet, nil
		}
		r.targets = r.targets[:0]
		for i := range values {
			r.targets = append(r.targets, (*any)(&values[i]))
		}
		return false, r.rows.Scan(r.targets...)
	})
	if err == nil && !hasRow {
		return io.EOF
	}
	return err
}

func (r *proxyRows) HasNextResultSet() bool { return r.isAtNextSet }

func (r *proxyRows) NextResultSet() error {
	hasSet := false
	err := r.statement.run(func() (_ bool, err error) {
		if hasSet = r.isAtNextSet || r.rows.NextResultSet(); hasSet {
			r.isAtNextSet = false
			r.columns, err = r.rows.ColumnTypes()
		}
		return !hasSet, err
	})
	if err == nil && !hasSet {
		return io.EOF
	}
	return err
}

func (r *proxyRows) Close() error { return r.statement.close() }

func (r *proxyRows) Columns() []string {
	names := make([]string, len(r.columns))
	for i, column := range r.columns {
		names[i] = column.Name()
	}
	return names
}

func (r *proxyRows) ColumnTypeDatabaseTypeName(i int) string { return r.columns[i].DatabaseTypeName() }
func (r *proxyRows) ColumnTypeLength(i int) (int64, bool)    { return r.columns[i].Length() }
func (r *proxyRows) ColumnTypeNullable(i int) (bool, bool)   { return r.columns[i].Nullable() }
func (r *proxyRows) ColumnTypeScanType(i int) reflect.Type   { return r.columns[i].ScanType() }

func (r *proxyRows) ColumnTypePrecisionScale(i int) (int64, int64, bool) {
	return r.columns[i].DecimalSize()
}
