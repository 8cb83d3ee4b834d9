export async function runTask(r,t){try{let e=r.resume(void 0);for(;"request"in e;){const[u,...n]=e.request,s=t[u];e=r.resume(await Reflect.apply(s,t,n))}return e.result}finally{r.free()}}
