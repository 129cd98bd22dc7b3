"""The words that text search ignores. PostgreSQL takes this choice from the Snowball project, and a test compares ours.

`a:b,c` stands for `ab` and `ac`. The misspelled `vosostros` is that of PostgreSQL 15.
"""

from typing import Final


def _words(text: str) -> frozenset[str]:
    entries = (entry.partition(":") for entry in text.split())
    return frozenset(start + ending for start, _, endings in entries for ending in endings.split(","))


STOP_WORDS: Final = {
    "danish": _words("""ad af al:le,t anden at bl:ev,ive,iver da de:,m,n,nne,r,res,t,tte di:g,n,sse dog du efter eller
        en end er et for fra ha:m,n,ns,r,vde,ve hende:,s her hos hun hv:ad,is,or i ikke ind jeg jer jo kunne man mange
        med meget men mi:g,n,ne,t mod ned no:get,gle nu når og også om op os over på selv si:g,n,ne,t skal skulle som
        sådan thi til ud under var vi vil ville vor være:,t"""),
    "dutch": _words("""aan al:,les,s,tijd andere ben bij da:ar,n,t de:,r,ze die dit do:ch,en,or dus een:,s en er
        ge:,en,weest haar had he:b,bben,eft,m,t hier hij hoe hun iemand iets ik in is ja je kan kon kunnen maar
        me:,er,n,t mij:,n moet na naar niet:,s nog nu of om omdat onder ons ook op over reeds te tegen to:ch,en,t u uit
        uw van veel voor wa:nt,ren,s,t werd wezen wie wil word:en,t zal ze zelf zich zij:,n zo:,nder,u"""),
    "english": _words("""a about above after again:,st all am an:,d,y are as at be:,cause,en,fore,ing,low,tween both but
        by can did do:,es,ing,n,wn during each few for from further ha:d,s,ve,ving he her:,e,s,self hi:m,mself,s how i
        if in into is it:,s,self just me more most my:,self no:,r,t,w of off on:,ce,ly or other our:,s,selves out over
        own s same she should so some such t tha:n,t the:,ir,irs,m,mselves,n,re,se,y this those through to too under
        until up very was we were wh:at,en,ere,ich,ile,o,om,y will with you:,r,rs,rself,rselves"""),
    "finnish": _words("""ei eivät emme en et ett:e,ä he hei:dän,dät,hin,lle,llä,ltä,ssä,stä,tä
        hän:,een,elle,ellä,eltä,en,essä,estä,et,tä itse ja johon joi:den,hin,ksi,lla,lle,lta,na,ssa,sta,ta jok:a,si
        jol:la,le,ta jon:a,ka jos:,sa,ta jot:a,ka kanssa kei:den,hin,ksi,lle,llä,ltä,nä,ssä,stä,tä
        kene:en,ksi,lle,llä,ltä,n,nä,ssä,stä,t ket:kä,ä koska kuin kuka kun me mei:dän,dät,hin,lle,llä,ltä,ssä,stä,tä
        mihin mik:si,ä mil:le,lä,tä min:kä,ua,ulla,ulle,ulta,un,ussa,usta,ut,uun,ä mis:sä,tä mit:kä,ä mukaan mutta ne
        nii:den,hin,ksi,lle,llä,ltä,n,nä,ssä,stä,tä noi:den,hin,ksi,lla,lle,lta,n,na,ssa,sta,ta nuo nyt
        näi:den,hin,ksi,lle,llä,ltä,nä,ssä,stä,tä nämä ole:,mme,n,t,tte
        oli:,mme,n,si,simme,sin,sit,sitte,sivat,t,tte,vat oll:a,eet,ut on ovat poikki se sekä sen sii:hen,nä,tä siksi
        sil:le,lä,tä sin:ua,ulla,ulle,ulta,un,ussa,usta,ut,uun,ä sitä tai tallä te
        tei:dän,dät,hin,lle,llä,ltä,ssä,stä,tä tuo:,hon,ksi,lla,lle,lta,n,na,ssa,sta,tä tähän täksi täl:le,tä tämä:,n
        tänä täs:sä,tä tätä vaan vai:,kka yli"""),
    "french": _words("""à ai:,e,ent,es,t as au:,x aur:a,ai,aient,ais,ait,as,ez,iez,ions,ons,ont
        av:aient,ais,ait,ec,ez,iez,ions,ons ay:ant,ante,antes,ants,ez,ons c ce ces d dans de des du elle en es est et
        eu:,e,es,rent,s,sse,ssent,sses,ssiez,ssions,t,x eû:mes,t,tes fu:rent,s,sse,ssent,sses,ssiez,ssions,t
        fû:mes,t,tes il j je l la le leur lui m:,a,ais,e,es,oi,on,ême n:,e,os,otre,ous on ont ou par pas pour qu:,e,i
        s:,a,e,es,uis,ur ser:a,ai,aient,ais,ait,as,ez,iez,ions,ons,ont so:ient,is,it,mmes,n,nt,yez,yons
        t:,a,e,es,oi,on,u un une vo:s,tre,us y ét:aient,ais,ait,ant,ante,antes,ants,iez,ions,é,ée,ées,és êtes"""),
    "german": _words("""aber alle:,m,n,r,s als also am an ander:,e,em,en,er,es,m,n,r,s auch auf aus bei bin bis bist
        da:,mit,nn,s,sselbe,zu,ß dein:,e,em,en,er,es dem:,selben den:,n,selben der:,er,selbe,selben des:,selben,sen dich
        die dies:,e,elbe,elben,em,en,er,es dir doch dort du durch ein:,e,em,en,er,es,mal einig:,e,em,en,er,es er es
        etwas euch euer eure:,m,n,r,s für gegen gewesen hab:,e,en hat:,te,ten hier hin hinter ich ihm ihn:,en
        ihr:,e,em,en,er,es im in indem ins ist jede:,m,n,r,s jene:,m,n,r,s jetzt kann kein:,e,em,en,er,es könn:en,te
        machen man manche:,m,n,r,s mein:,e,em,en,er,es mich mir mit muss:,te nach nicht:,s noch nun nur ob oder ohne
        sehr sein:,e,em,en,er,es selbst sich sie sind so solche:,m,n,r,s soll:,te sondern sonst um und
        uns:,e,em,en,er,es unter viel vom von vor war:,en,st was weg weil weiter welche:,m,n,r,s wenn werde:,n wie
        wieder will wir:,d,st wo woll:en,te während würde:,n zu:,m,r zwar zwischen über"""),
    "hungarian": _words("""a abban ahhoz aho:gy,l aki:,k akkor alatt amely:,ek,ekben,eket,et,nek ami:,kor,t amolyan amíg
        annak arr:a,ól az azo:k,n,nban azt:,án azután azzal azért be belül benne bár cikk:,ek,eket csak de e ebben eddig
        egy:,es,etlen,ik,re,éb egész ehhez ekkor el ellen első elég elő:,ször,tt emilyen ennek erre ez eze:k,n ezt ezzel
        ezért fel:,é hanem hiszen hogy:,an igen ill:,.,etve ilyen:,kor ismét ison itt jobban jó jól kell:,ett
        keres:sünk,ztül ki kívül köz:ött,ül leg:alább,yen lehet:,ett lenn:e,i lesz lett mag:a,át majd meg mel:lett,y,yek
        mert mi mikor milyen min:den,denki,dent,dig,t,tha mit mivel miért most már más:,ik még míg nagy:,obb,on ne
        nek:em,i nem nincs néh:a,ány nélkül olyan ott pedig persze rá s saját sem:,mi sok:,at,kal sze:mben,rint szinte
        számára talán tehát teljes tovább:,á több ugyanis utolsó után:,a vagy:,is,ok val:aki,ami,amint,ó van:,nak vele
        vis:sza,zont vol:na,t,tak,tam,tunk által:,ában át én éppen és így össze úgy új újabb újra ő ők őket"""),
    "italian": _words("""a:,d,gl,gli,i,l,ll,lla,lle,llo abbia:,mo,no,te anche
        ave:mmo,ndo,sse,ssero,ssi,ssimo,ste,sti,te,va,vamo,vano,vate,vi,vo avut:a,e,i,o
        avr:ai,anno,ebbe,ebbero,ei,emmo,emo,este,esti,ete,à,ò c che chi ci co:i,l,me,n,ntro cui
        da:,gl,gli,i,l,ll,lla,lle,llo de:gl,gli,i,l,ll,lla,lle,llo di dov dove e ebb:e,ero,i ed er:a,ano,avamo,avate,i,o
        essendo facci:a,amo,ano,ate,o face:mmo,ndo,sse,ssero,ssi,ssimo,ste,sti,va,vamo,vano,vate,vi,vo fai fanno
        far:ai,anno,ebbe,ebbero,ei,emmo,emo,este,esti,ete,à,ò fec:e,ero,i fos:se,sero,si,simo,te,ti fu:,i,mmo,rono gli
        ha:,i,nno ho i il in io l:,a,e,ei,i,o,oro,ui ma mi:,a,e,ei,o ne:,gl,gli,i,l,ll,lla,lle,llo noi non nostr:a,e,i,o
        o per perché più quale quant:a,e,i,o quell:a,e,i,o quest:a,e,i,o se sei si:,a,amo,ano,ate,ete sono
        sar:ai,anno,ebbe,ebbero,ei,emmo,emo,este,esti,ete,à,ò sta:,i,ndo,nno,va,vamo,vano,vate,vi,vo
        star:ai,anno,ebbe,ebbero,ei,emmo,emo,este,esti,ete,à,ò ste:mmo,sse,ssero,ssi,ssimo,ste,sti,tte,ttero,tti
        stia:,mo,no,te sto su:,a,e,gl,gli,i,l,ll,lla,lle,llo,o,oi ti tra tu:,a,e,o,oi,tti,tto un:,a,o vi voi
        vostr:a,e,i,o è"""),
    "norwegian": _words("""alle at av bare begge ble:,i bli:,r,tt både båe da de deg dei:,m,ra,res dem den:,ne der:,e,es
        det:,te di din disse ditt du dykk:,ar då eg ein eit:,t elle:r,s en enn er et ett:,er for:,di fra før ha hadde
        han:,s har henn:ar,e,es her hjå ho hoe honom hoss:,en hun hva hve:m,r hvi:lke,lken,s hvor:,dan,for i ikk:e,je
        ing:en,i inkje inn:,i ja jeg kan kom kor:leis,so kun:,ne kva:,r,rhelst kven kvi:,for man:,ge me med:,an meg:,et
        mellom men mi min:,e mitt mot mykje ned no noe:,n nok:a,o,on,or,re nå når og også om opp oss over på samme seg
        selv si sia sid:an,en sin:,e sitt sjøl skal skulle slik so som:,me,t så sånn til um upp ut uten var:,t,te ved
        ver:e,te vi vil:,le vor:e,s,t vår vær:e,t å"""),
    "portuguese": _words("""a:,o,os,s,té aquel:a,as,e,es aquilo com como d:a,as,e,o,os del:a,as,e,es depois e
        el:a,as,e,es em entre era:,m ess:a,as,e,es est:a,amos,as,ava,avam,e,eja,ejam,ejamos,es,eve,ou,á,ávamos,ão
        estiv:e,emos,er,era,eram,erem,ermos,esse,essem,éramos,éssemos eu fo:i,mos,r,ra,ram,rem,rmos,sse,ssem fui
        fô:ramos,ssemos haja:,m,mos havemos hei houv:e,emos,esse,essem,éramos,éssemos há hão
        houver:,a,am,ei,em,emos,ia,iam,mos,á,ão,íamos isso isto já lhe:,s mais mas me:,smo,u,us minha:,s muito
        n:a,as,em,o,os,um,uma,ão,ós noss:a,as,o,os o os ou para pel:a,as,o,os por qu:al,ando,e,em
        se:,ja,jam,jamos,m,u,us
        ser:ei,emos,ia,iam,á,ão,íamos somos sou sua:,s são só também te:,m,mos,nha,nham,nhamos,nho,u,us,ve
        ter:ei,emos,ia,iam,á,ão,íamos tinha:,m tiv:e,emos,er,era,eram,erem,ermos,esse,essem,éramos,éssemos tu:,a,as tém
        tínhamos um uma você:,s vos à às éramos"""),
    "russian": _words("""а без бол:ее,ьше буд:ет,то бы:,л,ла,ли,ло,ть в вам вас вдруг ведь во вот впрочем все:,гда,го,х
        всю вы где да даже два для до другой е:го,е,й,му если есть еще ж же за зачем здесь и из или им иногда их к
        как:,ая,ой когда конечно кто куда ли лучше между меня мне много мож:ет,но мой моя мы на:,д,до,конец,с
        не:,го,е,й,льзя,т ни:,будь,когда,м,х,чего но ну о об один он:,а,и опять от перед по:,д,сле,том,тому,чти при про
        раз разве с сам свою себ:е,я сейчас со совсем так:,ой там тебя тем теперь то:,гда,го,же,лько,м,т три тут ты у уж
        уже хорошо хоть чего чем через что:,б,бы чуть эт:и,ого,ой,ом,от,у я"""),
    "spanish": _words("""a al alg:o,unas,unos ante:,s como con contra cual cuando de del desde donde durante e
        el:,la,las,los en entre er:a,ais,an,as,es es:,a,as,e,o,os esta:,ba,bais,ban,bas,d,da,das,do,dos,mos,ndo,s
        estar:,emos,á,án,ás,é,éis,ía,íais,íamos,ían,ías est:e,emos,o,os,oy,á,ábamos,áis,án,ás,é,éis,én,és estuv:e,o
        estuvi:era,erais,eran,eras,eron,ese,eseis,esen,eses,mos,ste,steis,éramos,ésemos
        fu:e,era,erais,eran,eras,eron,ese,eseis,esen,eses,i,imos,iste,isteis,éramos,ésemos ha:,n,s,sta he hemos
        hab:ida,idas,ido,idos,iendo,éis,ía,íais,íamos,ían,ías habr:emos,á,án,ás,é,éis,ía,íais,íamos,ían,ías
        hay:,a,amos,an,as,áis hub:e,o hubi:era,erais,eran,eras,eron,ese,eseis,esen,eses,mos,ste,steis,éramos,ésemos
        l:a,as,e,es,o,os me mi mis mucho:,s muy más mí:,a,as,o,os nada ni no nos:,otras,otros nuestr:a,as,o,os o os
        otr:a,as,o,os para pero poco por porque que quien:,es qué se:,a,amos,an,as,áis sentid:,a,as,o,os
        ser:emos,á,án,ás,é,éis,ía,íais,íamos,ían,ías siente sin sintiendo so:bre,is,mos,n,y su:,s,ya,yas,yo,yos sí
        también tanto te tendr:emos,á,án,ás,é,éis,ía,íais,íamos,ían,ías teng:a,amos,an,as,o,áis
        ten:ed,emos,ida,idas,ido,idos,iendo,éis,ía,íais,íamos,ían,ías ti tiene:,n,s todo:,s tu:,s,ve,vo,ya,yas,yo,yos
        tuvi:era,erais,eran,eras,eron,ese,eseis,esen,eses,mos,ste,steis,éramos,ésemos tú un:,a,o,os vosostr:as,os
        vuestr:a,as,o,os y ya yo él éramos"""),
    "swedish": _words("""all:a,t att av bl:ev,i,ir,ivit de:,m,n,nna,ras,ss,ssa,t,tta di:g,n,na,tt du där då efter ej
        eller en er:,a,t ett från för ha:,de,n,ns,r henne:,s hon:,om hur här i icke in:gen,om,te jag ju kan kunde man
        me:d,llan,n mi:g,n,na,tt mot mycket ni nu när någ:on,ot,ra och om oss på samma sedan si:g,n,na,tta själv skulle
        som så sådan:,a,t till under upp ut utan vad var:,a,för,it,je,s,t vem vi vid vilk:a,as,en,et vår:,a,t än är åt
        över"""),
    "turkish": _words("""acaba ama aslında az bazı belki bir:i,kaç,şey biz bu da daha de defa diye en eğer gibi hem
        hep:,si her hiç ile ise için kez ki kim mu mü mı nasıl ne neden ner:de,ede,eye niye niçin o sanki siz tüm ve
        veya ya yani çok çünkü şey şu"""),
}
