package sim_test

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/test/sim"
)

func TestZSweep(t *testing.T) {
	d, err := time.ParseDuration(os.Getenv("FOR"))
	if err != nil {
		t.Skip()
	}
	b := time.Now()
	n := 0
	var took time.Duration
	for i := *first; time.Since(b) < d; i++ {
		s := sim.Generate(i, sim.Bug(*injectBug))
		s.Verbose = true
		if x := s.String(); os.Getenv("NEW") != "" && !strings.Contains(x, "errant") && !strings.Contains(x, "purge") &&
			!strings.Contains(x, "tablets primary") && !strings.Contains(x, "power") {
			continue
		}
		r := sim.Run(s)
		n++
		took += r.Took
		*seed = i
		if r.Err != nil || r.RecoveryTime > 150*time.Second {
			fmt.Println(i, s.Flavor, s.Durability, s.Tablets, r.RecoveryTime.Round(time.Second),
				strings.ReplaceAll(fmt.Sprint(r.Err), "00000000-0000-0000-0000-0000000000", ""))
			os.WriteFile(fmt.Sprint("/dev/shm/sim/", i, ".log"), []byte(s.String()+strings.Join(r.Log, "\n")+"\n"),
				0o644)
		}
	}
	var u syscall.Rusage
	syscall.Getrusage(0, &u)
	fmt.Println("ran", n, "last", *seed, "simulated", took, "cpu", u.Utime.Sec)
}
