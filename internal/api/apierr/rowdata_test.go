package apierr

import (
	"context"
	"fmt"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

func TestFilterRowData(t *testing.T) {
	sealer := rowdata.Sealer{Passwords: func() []string { return []string{"secret"} }}
	cause := &wire.MySQLError{Errno: errno.DuplicateEntry, Message: "Duplicate entry 'ann'"}
	failure := fmt.Errorf("copy: %w", errcode.Wrap(errcode.RowDoesNotFit, cause, rowdata.Of("id = 7"), "t"))
	const format = "copy: PLR2021: row (%s) of table t does not fit the other definition: mysql error 1062: %s"
	hidden := fmt.Sprintf(format, rowdata.Hidden, rowdata.Hidden)
	if failure.Error() != hidden {
		t.Errorf("the default text is %q", failure)
	}
	cached := &workflowv1.Workflow{Operation: &workflowv1.Operation{Error: new(sealer.Seal(failure))}}

	for mayRead, want := range map[bool]string{false: hidden, true: fmt.Sprintf(format, "id = 7", cause.Message)} {
		filter := FilterRowData(sealer, func(context.Context) bool { return mayRead })
		resp, _ := filter.WrapUnary(func(context.Context, connect.AnyRequest) (connect.AnyResponse, error) {
			return connect.NewResponse(cached), nil
		})(t.Context(), nil)
		if got := resp.Any().(*workflowv1.Workflow).GetOperation().GetError(); got != want {
			t.Errorf("mayRead %t: the response has %q", mayRead, got)
		}
		if cached.GetOperation().GetError() != sealer.Seal(failure) {
			t.Fatal("the filter has changed a message that the handler shares")
		}
		// The error is the handler's own, or an agent has sent it.
		for _, sent := range []error{failure, Restore(sealer.Seal(failure), Detail(failure))} {
			_, err := filter.WrapUnary(func(context.Context, connect.AnyRequest) (connect.AnyResponse, error) {
				return nil, connect.NewError(connect.CodeAborted, sent)
			})(t.Context(), nil)
			if err.Error() != "aborted: "+want || !errcode.Has(err, errcode.RowDoesNotFit) {
				t.Errorf("mayRead %t: got %q", mayRead, err)
			}
		}
	}
}
