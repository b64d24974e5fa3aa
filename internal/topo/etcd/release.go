package etcd

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net/http"
	"regexp"
	"strings"
)

// maxMetricsBytes limits how much of a member's metrics is searched for its release.
const maxMetricsBytes = 8 << 20

// buildInfo matches the sample of obs.BuildInfo, in which a member reports its release.
var buildInfo = regexp.MustCompile(`^pelorus_build_info\{.*\bversion="(\d+\.\d+\.\d+)"`)

// MemberRelease returns the release of the `pelorus run topo` at one of the endpoints. It returns
// "" for an external etcd, and for a member that does not answer.
func (c Config) MemberRelease(ctx context.Context, endpoint string, log *slog.Logger) string {
	addr := strings.TrimPrefix(strings.TrimPrefix(endpoint, "http://"), "https://")
	dialer, err := c.Dialer(log)
	if err != nil {
		return ""
	}
	dialer.Fallback = !c.demandsTLS() && c.Node.AllowsPlaintext(addr)
	conn, err := dialer.Dial(ctx, addr)
	if err != nil {
		return ""
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	req, err := http.NewRequest(http.MethodGet, "http://"+addr+"/metrics", nil)
	if err != nil {
		return ""
	}
	req.Close = true
	if err := req.Write(conn); err != nil {
		return ""
	}
	resp, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxMetricsBytes)), req)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
		if match := buildInfo.FindSubmatch(lines.Bytes()); match != nil {
			return string(match[1])
		}
	}
	return ""
}
