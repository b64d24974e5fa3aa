#include "textflag.h"

// The vDSO's clock_gettime, and the seconds to add to the wall clock.
GLOBL realClock<>(SB), NOPTR, $8
GLOBL offset<>(SB), NOPTR, $8

// shiftedClock is called like clock_gettime in C: DI has the clock, and SI points to the result,
// which begins with the seconds.
TEXT shiftedClock<>(SB), NOSPLIT|NOFRAME, $0
	MOVQ realClock<>(SB), AX
	TESTL DI, DI // CLOCK_REALTIME is 0
	JEQ wall
	JMP AX

wall:
	PUSHQ SI // this also aligns the stack for the call
	CALL AX
	POPQ SI
	MOVQ offset<>(SB), CX
	ADDQ CX, 0(SI)
	RET

// func interceptClock() bool
TEXT ·interceptClock(SB), NOSPLIT, $0-1
	MOVQ runtime·vdsoClockgettimeSym(SB), AX
	TESTQ AX, AX
	SETNE ret+0(FP)
	JEQ done
	MOVQ AX, realClock<>(SB)
	LEAQ shiftedClock<>(SB), AX
	MOVQ AX, runtime·vdsoClockgettimeSym(SB)

done:
	RET

// func setOffset(seconds int64)
TEXT ·setOffset(SB), NOSPLIT, $0-8
	MOVQ seconds+0(FP), AX
	MOVQ AX, offset<>(SB)
	RET
