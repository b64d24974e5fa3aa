package transport

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

const maxReportBytes = 64 << 10

// Report describes how a process is secured. Roles serve it as JSON at /security.
type Report struct {
	Mode string `json:"mode"`
	// NotBefore and NotAfter belong to the certificate or CA that expires first.
	NotBefore time.Time `json:"not_before,omitzero"`
	NotAfter  time.Time `json:"not_after,omitzero"`
	// ReloadError is why the certificate files on disk are not in use.
	ReloadError string `json:"reload_error,omitempty"`
	// ServerError is why a tablet's server cannot be verified, and ReplicationError is why that
	// server does not verify its source.
	ServerError      string `json:"server_error,omitempty"`
	ReplicationError string `json:"replication_error,omitempty"`
}

// Report returns the current state of the Node.
func (n *Node) Report() Report {
	r := Report{Mode: n.Mode()}
	if r.Mode != Off {
		m, err := n.files.Current()
		r.NotBefore, r.NotAfter = m.notBefore, m.notAfter
		if err != nil {
			r.ReloadError = err.Error()
		}
	}
	return r
}

// ReportHandler serves the Node's Report after passing it to each function in add.
func (n *Node) ReportHandler(add ...func(context.Context, *Report)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		report := n.Report()
		for _, f := range add {
			f(r.Context(), &report)
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(report) // the client may have disconnected
	})
}

// FetchReport reads the Report of the process at addr. A process that answers in plaintext has mode
// Off. One that has TLS but no report, such as an external etcd, has an empty mode.
func (d Dialer) FetchReport(ctx context.Context, addr string) (r Report, err error) {
	d.Fallback = true // the request contains no secret
	conn, err := d.Dial(ctx, addr)
	if err != nil {
		return r, err
	}
	defer conn.Close()
	if _, secure := conn.(secureConn); !secure {
		return Report{Mode: Off}, nil
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	req, err := http.NewRequest(http.MethodGet, "https://"+addr+"/security", nil)
	if err != nil {
		return r, err
	}
	if err := req.Write(conn); err != nil {
		return r, err
	}
	resp, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxReportBytes)), req)
	if err != nil {
		return r, err
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK:
		err = json.NewDecoder(resp.Body).Decode(&r)
	case http.StatusUnauthorized, http.StatusForbidden:
		err = fmt.Errorf("%w: %s does not accept this process's certificate", ErrHandshake, addr)
	}
	return r, err
}

// Register adds the expiry time of the certificate to reg, if there is one.
func (n *Node) Register(reg prometheus.Registerer) {
	if n.Mode() != Off {
		reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "pelorus_certificate_expiry_timestamp_seconds",
			Help: "Unix time at which the process's certificate or one of its CAs expires.",
		}, func() float64 { return float64(n.material().notAfter.Unix()) }))
	}
}
