package cli

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"connectrpc.com/connect"
)

func TestExitCodes(t *testing.T) {
	for _, c := range []struct {
		err  error
		want int
	}{
		{nil, ExitOK},
		{errors.New("x"), ExitFailed},
		{Usagef("x"), ExitUsage},
		{context.DeadlineExceeded, ExitTimeout},
		{connect.NewError(connect.CodeInvalidArgument, errors.New("x")), ExitUsage},
		{connect.NewError(connect.CodeFailedPrecondition, errors.New("x")), ExitRefused},
		{connect.NewError(connect.CodeAlreadyExists, errors.New("x")), ExitRefused},
		{connect.NewError(connect.CodeDeadlineExceeded, errors.New("x")), ExitTimeout},
		{connect.NewError(connect.CodeUnavailable, errors.New("x")), ExitFailed},
		{connect.NewError(connect.CodeNotFound, errors.New("x")), ExitRefused},
	} {
		if got := ExitCode(c.err); got != c.want {
			t.Errorf("%v: %d, want %d", c.err, got, c.want)
		}
	}
}

func TestTable(t *testing.T) {
	var out bytes.Buffer
	c := &Console{Out: &out}
	if err := c.Table([]string{"A", "LONGER"}, [][]string{{"one", ""}, {"", "two"}}); err != nil {
		t.Fatal(err)
	}
	if want := "A    LONGER\none  -\n-    two\n"; out.String() != want {
		t.Errorf("%q, want %q", out.String(), want)
	}
}
