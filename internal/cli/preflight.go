package cli

import (
	"errors"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
)

// printObstacles returns err, whose text lists the obstacles of a refused create. With --json it
// first prints their report.
func (a *app) printObstacles(err error) error {
	remote, ok := errors.AsType[*connect.Error](err)
	for i := 0; ok && a.JSON && i < len(remote.Details()); i++ {
		detail, _ := remote.Details()[i].Value() // an unknown detail is not a report
		if report, isReport := detail.(*reshardv1.PreflightReport); isReport {
			_ = a.printProto(report) // err is reported either way
		}
	}
	return err
}
